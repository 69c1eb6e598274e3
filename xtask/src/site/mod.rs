//! `cargo xtask site`: renders the manual as a static site with mdBook.
//!
//! The site contains the README, the manual's index and everything that their links lead to, so it needs no network.
//! Markdown pages and images keep their paths. Any other file or directory becomes a page under `files/`.

mod markdown;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::cmd;
use crate::kind::copy;
use crate::tools::run::Run;
use crate::tools::{self, write};

const HOME: &str = "README.md";
const INDEX: &str = "docs/README.md";
/// The directories that building an example creates.
const BUILD_OUTPUT: [&str; 4] = ["build", "node_modules", "target", "__pycache__"];
const BUILD_LIMIT_SECONDS: u64 = 600;

pub fn site() -> Result<()> {
    let out = cmd::root().join("target/site");
    build(&out)?;
    println!("{}", out.join("index.html").display());
    Ok(())
}

/// Replaces the contents of `out`, an absolute path, with the site.
pub fn build(out: &Path) -> Result<()> {
    let book = tempfile::tempdir()?;
    stage(&cmd::root(), &book.path().join("src"))?;
    write(&book.path().join("book.toml"), include_str!("book.toml"))?;
    write(&book.path().join("site.css"), include_str!("site.css"))?;
    Run::new(tools::mdbook()?, "rendering the manual")
        .args(["build", "--dest-dir"])
        .arg(out)
        .dir(book.path())
        .env("MDBOOK_BOOK__TITLE", concat!("Quorate ", env!("CARGO_PKG_VERSION")))
        .limit(BUILD_LIMIT_SECONDS)
        .run()
}

/// Writes mdBook's sources to `src` by following the links in the checkout at `root`.
fn stage(root: &Path, src: &Path) -> Result<()> {
    let (mut pages, mut pending) = (BTreeSet::new(), vec![HOME.to_owned(), INDEX.to_owned()]);
    while let Some(path) = pending.pop() {
        if is_image(&path) {
            copy(&root.join(&path), &src.join(&path))?;
        } else if pages.insert(path.clone()) {
            let text = read_as_markdown(root, &path).with_context(|| format!("cannot read {path}"))?;
            let to_top = "../".repeat(staged_path(&path).matches('/').count());
            let text = markdown::map_links(&text, |link| {
                let target = markdown::resolve(&path, link).filter(|target| root.join(target).exists());
                let target = target.with_context(|| format!("{path} links to {link}, which is not in the checkout"))?;
                let link = format!("{to_top}{}", staged_path(&target));
                pending.push(target);
                Ok(link)
            })?;
            write(&src.join(staged_path(&path)), text)?;
        }
    }
    write(&src.join("SUMMARY.md"), summary(&fs::read_to_string(root.join(INDEX))?, pages))
}

fn is_image(path: &str) -> bool {
    path.ends_with(".svg") || path.ends_with(".png")
}

/// Maps a path in the checkout to its path in mdBook's sources.
fn staged_path(path: &str) -> String {
    if path.ends_with(".md") || is_image(path) {
        return path.to_owned();
    }
    // Web hosts do not serve hidden directories such as `.github`.
    format!("files/{}.md", path.trim_start_matches('.'))
}

/// Returns a Markdown file as it is, another file as a code block, and a directory as a list of links.
fn read_as_markdown(root: &Path, path: &str) -> Result<String> {
    if root.join(path).is_file() {
        let text = fs::read_to_string(root.join(path))?;
        return Ok(if path.ends_with(".md") { text } else { markdown::code_page(path, &text) });
    }
    let names = fs::read_dir(root.join(path))?.map(|entry| Ok(entry?.file_name().display().to_string()));
    let mut page = format!("# `{path}`\n\n");
    for name in names.collect::<Result<BTreeSet<_>>>()? {
        if !name.starts_with('.') && !BUILD_OUTPUT.contains(&name.as_str()) {
            page += &format!("- [`{name}`](/{path}/{name})\n");
        }
    }
    Ok(page)
}

/// Derives the table of contents from the headings and list items of the index. mdBook renders only listed pages, so
/// the remaining `pages` follow in a collapsed group.
fn summary(index: &str, mut pages: BTreeSet<String>) -> String {
    let mut summary = format!("[Overview]({HOME})\n[Contents]({INDEX})\n");
    pages.retain(|path| path != HOME && path != INDEX);
    let mut heading = String::new();
    for line in index.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            heading = format!("\n# {title}\n\n");
        } else if let Some((title, link)) = markdown::list_item(line)
            && let Some(path) = markdown::resolve(INDEX, link).and_then(|path| pages.take(&path))
        {
            summary += &format!("{}- [{title}]({})\n", std::mem::take(&mut heading), staged_path(&path));
        }
    }
    summary += "\n# Appendix\n\n- [Linked files]()\n";
    for path in pages {
        summary += &format!("  - [`{path}`]({})\n", staged_path(&path));
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(files: &[(&str, &str)]) -> Result<tempfile::TempDir> {
        let (root, src) = (tempfile::tempdir()?, tempfile::tempdir()?);
        files.iter().try_for_each(|(path, text)| write(&root.path().join(path), text))?;
        stage(root.path(), src.path())?;
        Ok(src)
    }

    #[test]
    fn the_contents_follow_the_index_and_include_every_linked_file() {
        let src = staged(&[
            (HOME, "[Examples](examples/)"),
            (INDEX, "## Learn\n- [Z](faq.md): first\n- [A](../A.md)\n## Moved\nSee [Z](faq.md)."),
            ("A.md", ""),
            ("docs/faq.md", "![Figure](z.svg) [CI](../.ci/run)"),
            ("docs/z.svg", "<svg/>"),
            (".ci/run", ""),
            ("examples/a.yaml", "```\n[not](a-link)"),
            ("examples/target/output", ""),
        ])
        .unwrap();
        let read = |path: &str| fs::read_to_string(src.path().join(path)).unwrap();
        let expected = [
            "[Overview](README.md)",
            "[Contents](docs/README.md)",
            "# Learn",
            "- [Z](docs/faq.md)",
            "- [A](A.md)",
            "# Appendix",
            "- [Linked files]()",
            "  - [`.ci/run`](files/ci/run.md)",
            "  - [`examples`](files/examples.md)",
            "  - [`examples/a.yaml`](files/examples/a.yaml.md)",
        ];
        assert_eq!(read("SUMMARY.md").lines().filter(|line| !line.is_empty()).collect::<Vec<_>>(), expected);
        assert_eq!(read("docs/faq.md"), "![Figure](../docs/z.svg) [CI](../files/ci/run.md)");
        assert_eq!(read("docs/z.svg"), "<svg/>");
    }

    #[test]
    fn a_link_to_a_missing_file_or_out_of_the_checkout_is_an_error() {
        for link in ["missing.md", "../.."] {
            let error = staged(&[(HOME, ""), (INDEX, &format!("[a]({link})"))]).unwrap_err();
            assert_eq!(error.to_string(), format!("{INDEX} links to {link}, which is not in the checkout"));
        }
    }
}
