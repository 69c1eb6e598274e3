//! Every relative link in a page, and every page named in source code, must resolve.

use std::path::{Path, PathBuf};

use super::{read, root};

fn files(dir: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a readable directory") {
        let entry = entry.expect("a readable entry");
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if name.starts_with('.') || ["target", "dist", "corpus"].contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path, extensions));
        } else if extensions.iter().any(|extension| name.ends_with(*extension)) {
            found.push(path);
        }
    }
    found
}

/// The lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_path_buf() } else { page.with_file_name(file) };
    if anchor.is_empty() || !target.exists() {
        return target.exists();
    }
    let text = read(&target);
    prose(&text).any(|line| line.starts_with('#') && anchor_of(line) == anchor)
}

#[test]
fn relative_links_in_the_manual_resolve() {
    let (mut checked, mut broken) = (0, Vec::new());
    for page in files(root(), &[".md"]) {
        let text = read(&page);
        let links = prose(&text).flat_map(|line| line.split("](").skip(1)).filter_map(|rest| rest.split_once(')'));
        for (link, _) in links.filter(|(link, _)| !link.contains("://")) {
            checked += 1;
            if !resolves(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 100, "found only {checked} links");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn manual_pages_cited_in_source_code_exist() {
    let (mut checked, mut broken) = (0, Vec::new());
    let readme = root().join("README.md");
    for file in files(root(), &[".rs", ".proto", ".yaml", ".tpl", ".txt", ".sh", ".py", ".go", ".md"]) {
        let text = read(&file);
        for (start, _) in text.match_indices("docs/") {
            let word = text[start..].split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c)).next();
            let link = word.unwrap_or_default().trim_end_matches('.');
            if link.contains(".md") {
                checked += 1;
                if !resolves(&readme, link) {
                    broken.push(format!("{}: {link}", file.display()));
                }
            }
        }
    }
    assert!(checked > 30, "found only {checked} paths");
    assert!(broken.is_empty(), "missing pages or headings:\n{}", broken.join("\n"));
}

#[test]
fn the_manual_index_lists_every_page() {
    let manual = root().join("docs");
    let index = read(&manual.join("README.md"));
    for page in files(&manual, &[".md"]) {
        let name = page.strip_prefix(&manual).expect("a page of the manual").display().to_string();
        assert!(name == "README.md" || index.contains(&format!("]({name})")), "docs/README.md does not link to {name}");
    }
}
