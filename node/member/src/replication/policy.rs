//! Parses replication policies, which specify the members that must store a write before it is acknowledged. The syntax
//! is that of PostgreSQL's `synchronous_standby_names`, plus two shorthands.
//!
//! ```text
//! MAJORITY                       what a commit needs anyway
//! ALL                            every voter
//! FIRST 2 (zone-a, "zone b", *)  the first two of this list that are there
//! ANY 2 (zone-a, "zone b", *)    any two of this list
//! ```
//!
//! Each name in a policy's list is a failure domain. `*` stands for every domain that the list does not name.

use std::fmt;

/// Maximum length of a policy's text.
pub const POLICY_BYTES_MAX: usize = 4_096;
/// Maximum number of names in a list, and of required targets.
const NAMES_MAX: usize = 64;
/// Characters that end an unquoted name.
const MARKS: &str = "(),\"*";

/// The members that must store a write durably before it is acknowledged.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum ReplicationPolicy {
    /// A majority of the voters, which every committed write satisfies.
    #[default]
    Majority,
    All,
    /// The first N available failure domains in the list.
    First(DomainChoice),
    /// Any N failure domains in the list.
    Any(DomainChoice),
}

impl ReplicationPolicy {
    /// Whether this policy is at least as strict as `other`. The comparison uses only the two policies and ignores the
    /// cluster's membership.
    pub fn is_at_least(&self, other: &ReplicationPolicy) -> bool {
        use ReplicationPolicy::{All, Any, First, Majority};
        match (self, other) {
            (All, _) | (_, Majority) => true,
            (First(own), First(other)) => own.count >= other.count && own.domains == other.domains,
            (First(own) | Any(own), Any(other)) => {
                let counts = |domain| other.domains.contains(domain) || other.domains.contains(&DomainName::Others);
                own.count >= other.count && own.domains.iter().all(counts)
            }
            _ => false,
        }
    }

    /// Returns how many of the distinct failure `domains` count toward the policy, and how many it needs. Returns
    /// `None` if the policy does not refer to domains.
    pub fn domains_found_and_needed(&self, domains: &[&str]) -> Option<(usize, usize)> {
        let (ReplicationPolicy::First(choice) | ReplicationPolicy::Any(choice)) = self else { return None };
        let counts = |domain: &&&str| {
            choice.domains.iter().any(|listed| match listed {
                DomainName::Named(name) => name == **domain,
                DomainName::Others => true,
            })
        };
        Some((domains.iter().filter(counts).count(), choice.count))
    }
}

/// The number of failure domains that must have a write, and the list of domains to choose from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DomainChoice {
    pub(super) count: usize,
    pub(super) domains: Vec<DomainName>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DomainName {
    Named(String),
    /// `*`: every domain that the list does not name.
    Others,
}

/// A syntax error in a policy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("column {column}: {remedy}")]
pub struct PolicyError {
    /// The 1-based column of the error.
    pub column: usize,
    pub remedy: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Lexeme {
    Word(String),
    Quoted(String),
    Mark(char),
    End,
}

struct PolicyText<'a> {
    rest: std::iter::Peekable<std::str::Chars<'a>>,
    /// Column of the next character.
    column: usize,
    /// Column at which the last lexeme started.
    began: usize,
}

impl std::str::FromStr for ReplicationPolicy {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<ReplicationPolicy, PolicyError> {
        if text.len() > POLICY_BYTES_MAX {
            let remedy = format!("the policy is longer than {POLICY_BYTES_MAX} bytes: name fewer failure domains");
            return Err(PolicyError { column: 1, remedy });
        }
        let mut text = PolicyText { rest: text.chars().peekable(), column: 1, began: 1 };
        let word = match text.next()? {
            Lexeme::Word(word) => word.to_ascii_uppercase(),
            Lexeme::Quoted(_) | Lexeme::Mark(_) | Lexeme::End => String::new(),
        };
        let policy = match word.as_str() {
            "MAJORITY" => ReplicationPolicy::Majority,
            "ALL" => ReplicationPolicy::All,
            "FIRST" => ReplicationPolicy::First(text.choice(&word)?),
            "ANY" => ReplicationPolicy::Any(text.choice(&word)?),
            // PostgreSQL also accepts a list of names without a keyword. This parser rejects that form, because a
            // misspelled keyword would otherwise be parsed as the name of a failure domain that has no members.
            _ => return Err(text.refused("begin with MAJORITY, ALL, FIRST or ANY; a list is written FIRST 1 (a, b)")),
        };
        match text.next()? {
            Lexeme::End => Ok(policy),
            Lexeme::Word(_) | Lexeme::Quoted(_) | Lexeme::Mark(_) => {
                Err(text.refused("nothing may follow here: leave the rest out"))
            }
        }
    }
}

impl PolicyText<'_> {
    fn refused(&self, remedy: impl Into<String>) -> PolicyError {
        PolicyError { column: self.began, remedy: remedy.into() }
    }

    fn take(&mut self) -> Option<char> {
        self.column += 1;
        self.rest.next()
    }

    fn next(&mut self) -> Result<Lexeme, PolicyError> {
        while self.rest.peek().is_some_and(|c| c.is_whitespace()) {
            self.take();
        }
        self.began = self.column;
        match self.rest.peek().copied() {
            None => Ok(Lexeme::End),
            Some('"') => self.quoted(),
            Some(mark) if MARKS.contains(mark) => {
                self.take();
                Ok(Lexeme::Mark(mark))
            }
            Some(_) => {
                let mut word = String::new();
                while let Some(c) = self.rest.peek().copied().filter(|c| !c.is_whitespace() && !MARKS.contains(*c)) {
                    self.take();
                    word.push(c);
                }
                if word.contains(char::is_control) {
                    Err(self.refused("use printable characters"))
                } else {
                    Ok(Lexeme::Word(word))
                }
            }
        }
    }

    /// Reads a quoted name. A doubled quote stands for a literal quote.
    fn quoted(&mut self) -> Result<Lexeme, PolicyError> {
        self.take();
        let mut name = String::new();
        loop {
            match self.take() {
                None => return Err(self.refused("close these quotes with \"")),
                Some('"') if self.rest.peek() == Some(&'"') => {
                    self.take();
                    name.push('"');
                }
                Some('"') if name.is_empty() => return Err(self.refused("put a name between these quotes")),
                Some('"') => return Ok(Lexeme::Quoted(name)),
                Some(c) if c.is_control() => return Err(self.refused("use printable characters")),
                Some(c) => name.push(c),
            }
        }
    }

    /// Parses a count and a list, such as `2 (a, b, *)`.
    fn choice(&mut self, word: &str) -> Result<DomainChoice, PolicyError> {
        let number = self.next()?;
        let wrong_count = format!("specify the number of replicas, from 1 to {NAMES_MAX}, as in {word} 2 (a, b)");
        let count = match number {
            Lexeme::Word(number) => number.parse().ok().filter(|count| (1..=NAMES_MAX).contains(count)),
            Lexeme::Quoted(_) | Lexeme::Mark(_) | Lexeme::End => None,
        };
        let count = count.ok_or_else(|| self.refused(wrong_count))?;
        let counted_at = self.began;
        if self.next()? != Lexeme::Mark('(') {
            return Err(self.refused(format!("open the list of failure domains, as in {word} {count} (a, b)")));
        }
        let domains = self.domains()?;
        if count > domains.len() && !domains.contains(&DomainName::Others) {
            let remedy = format!(
                "{count} of {} names can never be satisfied: lower the replica count, or add * to the list",
                domains.len()
            );
            return Err(PolicyError { column: counted_at, remedy });
        }
        Ok(DomainChoice { count, domains })
    }

    /// Parses the names after the opening parenthesis, through the closing one.
    fn domains(&mut self) -> Result<Vec<DomainName>, PolicyError> {
        let mut domains = Vec::new();
        loop {
            let name = match self.next()? {
                Lexeme::Word(name) | Lexeme::Quoted(name) => DomainName::Named(name),
                Lexeme::Mark('*') => DomainName::Others,
                Lexeme::Mark(_) | Lexeme::End => return Err(self.refused("name a failure domain, or give *")),
            };
            if domains.contains(&name) {
                return Err(self.refused("this name is already in the list: remove it"));
            }
            if domains.len() == NAMES_MAX {
                return Err(self.refused(format!("there may be {NAMES_MAX} names: leave some out")));
            }
            domains.push(name);
            match self.next()? {
                Lexeme::Mark(',') => {}
                Lexeme::Mark(')') => return Ok(domains),
                Lexeme::Word(_) | Lexeme::Quoted(_) | Lexeme::Mark(_) | Lexeme::End => {
                    return Err(self.refused("continue with a comma, or close the list with )"));
                }
            }
        }
    }
}

impl fmt::Display for ReplicationPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplicationPolicy::Majority => f.write_str("MAJORITY"),
            ReplicationPolicy::All => f.write_str("ALL"),
            ReplicationPolicy::First(choice) => write!(f, "FIRST {choice}"),
            ReplicationPolicy::Any(choice) => write!(f, "ANY {choice}"),
        }
    }
}

impl fmt::Display for DomainChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.domains.iter().map(DomainName::to_string).collect();
        write!(f, "{} ({})", self.count, names.join(", "))
    }
}

impl fmt::Display for DomainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DomainName::Named(name) = self else { return f.write_str("*") };
        let is_plain = !name.contains(|c: char| c.is_whitespace() || MARKS.contains(c));
        if is_plain { f.write_str(name) } else { write!(f, "\"{}\"", name.replace('"', "\"\"")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<ReplicationPolicy, PolicyError> {
        text.parse()
    }

    #[test]
    fn policies_parse_case_insensitively_and_round_trip() {
        for (text, printed) in [
            ("majority", "MAJORITY"),
            (" All ", "ALL"),
            ("first 2 (zone-a, \"zone b\",*)", "FIRST 2 (zone-a, \"zone b\", *)"),
            ("ANY 1(b,a)", "ANY 1 (b, a)"),
            ("any 3 (*)", "ANY 3 (*)"),
            ("ANY 1 (\"all\", \"*\", \"say \"\"a\"\"\")", "ANY 1 (all, \"*\", \"say \"\"a\"\"\")"),
        ] {
            let policy = read(text).unwrap_or_else(|wrong| panic!("{text}: {wrong}"));
            assert_eq!(policy.to_string(), printed);
            assert_eq!(read(printed), Ok(policy));
        }
    }

    #[test]
    fn syntax_errors_report_a_column_and_a_remedy() {
        for (text, column, part) in [
            ("", 1, "MAJORITY, ALL, FIRST or ANY"),
            ("  most", 3, "MAJORITY, ALL, FIRST or ANY"),
            ("ALL zone-a", 5, "leave the rest out"),
            ("FIRST (a)", 7, "as in FIRST 2 (a, b)"),
            ("ANY 0 (a)", 5, "from 1 to 64"),
            ("ANY two (a)", 5, "from 1 to 64"),
            ("ANY 2 a, b", 7, "open the list"),
            ("ANY 1 (a b)", 10, "comma"),
            ("ANY 1 (a,, b)", 10, "name a failure domain"),
            ("ANY 1 (a, b", 12, "close the list"),
            ("ANY 1 (a, \"b)", 11, "close these quotes"),
            ("ANY 1 (\"\")", 8, "between these quotes"),
            ("ANY 1 (é, é)", 11, "already"),
            ("ANY 3 (a, b)", 5, "3 of 2 names"),
            ("ANY 1 (a) or all", 11, "leave the rest out"),
        ] {
            let wrong = read(text).expect_err(text);
            assert_eq!(wrong.column, column, "{text}: {wrong}");
            assert!(wrong.remedy.contains(part), "{text}: {wrong}");
        }
        assert!(read(&format!("ANY 1 ({})", "a".repeat(POLICY_BYTES_MAX))).is_err());
        let many: Vec<String> = (0..=NAMES_MAX).map(|n| n.to_string()).collect();
        assert!(read(&format!("ANY 1 ({})", many.join(", "))).is_err_and(|wrong| wrong.remedy.contains("64 names")));
    }
}
