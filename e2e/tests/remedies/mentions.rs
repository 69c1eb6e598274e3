//! Finds the programs, commands and flags that a message mentions.

use crate::messages::PLACEHOLDER;

/// The programs of this project. `kubectl quorate` is rewritten to `kubectl-quorate`.
pub const OWN_PROGRAMS: [&str; 6] =
    ["quorate-node", "quoratectl", "quorate-backup", "quorate-operator", "kubectl-quorate", "quorate-postgres"];
const OTHER_PROGRAMS: [&str; 12] = [
    "etcdctl",
    "etcdutl",
    "kubectl",
    "helm",
    "openssl",
    "curl",
    "psql",
    "systemctl",
    "journalctl",
    "crictl",
    "docker",
    "quorate-audit",
];

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Mentions {
    pub programs: Vec<&'static str>,
    /// The words of each example line and of each phrase in backticks. Not all of them are commands.
    pub phrases: Vec<Vec<String>>,
    /// The flags outside the commands that begin with a program's name.
    pub flags: Vec<String>,
}

pub fn program(word: &str) -> Option<&'static str> {
    OWN_PROGRAMS.into_iter().chain(OTHER_PROGRAMS).find(|program| *program == word)
}

pub fn flags_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-*".contains(c));
    // A name that is completed at run time, or a pattern such as --initial-*, cannot be checked.
    let is_complete = |word: &&str| !word.contains(PLACEHOLDER) && !word.ends_with(['-', '*']);
    words
        .filter(|word| word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_lowercase)))
        .filter(is_complete)
}

impl Mentions {
    pub fn of(text: &str) -> Mentions {
        let text = text.replace("kubectl quorate", "kubectl-quorate").replace("\\\n", " ");
        let mut found = Mentions::default();
        // A lone word is a name or a label, not advice. The words after `kubectl-quorate` are its subcommands.
        let words: Vec<&str> =
            text.split_whitespace().map(|word| word.trim_matches(|c| "`'\"(),.;".contains(c))).collect();
        if words.len() > 1 {
            let named =
                words.iter().zip([&""].into_iter().chain(&words)).filter(|(_, before)| **before != "kubectl-quorate");
            found.programs.extend(named.filter_map(|(word, _)| program(word)));
        }
        for (number, part) in text.split('`').enumerate() {
            if number % 2 == 1 {
                found.add_phrase(&part.replace('\n', " "));
                continue;
            }
            for line in part.lines() {
                let is_example = (line.starts_with("  ") || line == text || number == 0 && line.contains(" --"))
                    && line.split_whitespace().next().and_then(program).is_some();
                if is_example {
                    // Two spaces begin the explanation of an example, unless they remain from a continued line.
                    let columns = line.trim().split("  ").map(str::trim).filter(|column| !column.is_empty());
                    let command = columns.enumerate().take_while(|(at, column)| *at == 0 || column.starts_with("--"));
                    found.add_phrase(&command.map(|(_, column)| column).collect::<Vec<_>>().join(" "));
                } else {
                    found.flags.extend(flags_in(line).map(str::to_owned));
                }
            }
        }
        found
    }

    fn add_phrase(&mut self, phrase: &str) {
        let words = shell_words(phrase);
        if words.first().and_then(|word| program(word)).is_none() {
            self.flags.extend(flags_in(phrase).map(str::to_owned));
        }
        self.phrases.push(words);
    }
}

/// Splits the first command of a line into its arguments.
fn shell_words(line: &str) -> Vec<String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for character in line.chars() {
        match character {
            _ if quote == Some(character) => quote = None,
            '\'' | '"' if quote.is_none() => quote = Some(character),
            ' ' if quote.is_none() => words.push(String::new()),
            _ => words.last_mut().expect("there is a word").push(character),
        }
    }
    let is_end = |word: &String| ["|", "&&", "||", ">", "<", "#", "…"].contains(&word.as_str());
    words.into_iter().filter(|word| !word.is_empty()).take_while(|word| !is_end(word)).collect()
}

#[test]
fn commands_are_separated_from_prose() {
    let found = Mentions::of(
        "pass --force, or run `kubectl quorate etcdctl 'a b' --x | y`.\n  quoratectl get k --prefix   or --rev",
    );
    assert_eq!(found.programs, ["kubectl-quorate", "quoratectl"]);
    assert_eq!(found.phrases, [["kubectl-quorate", "etcdctl", "a b", "--x"], ["quoratectl", "get", "k", "--prefix"]]);
    assert_eq!(found.flags, ["--force"]);
}
