//! Optional terminal colors. The text is the same with or without them.

use std::io::IsTerminal;

use crate::args::Color;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Warning,
    Bad,
    Faint,
    Strong,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Colors {
    is_on: bool,
}

/// Foreground colors that are legible on dark and light backgrounds, assigned to members in rotation.
const MEMBERS: [u8; 6] = [36, 35, 34, 33, 32, 31];

impl Colors {
    pub const NONE: Colors = Colors { is_on: false };

    pub fn of(color: Color) -> Colors {
        let auto = || std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Colors {
            is_on: match color {
                Color::Auto => auto(),
                Color::Always => true,
                Color::Never => false,
            },
        }
    }

    pub fn tone(self, tone: Tone, text: &str) -> String {
        let code = match tone {
            Tone::Good => 32,
            Tone::Warning => 33,
            Tone::Bad => 31,
            Tone::Faint => 2,
            Tone::Strong => 1,
        };
        self.code(code, text)
    }

    pub fn member(self, number: usize, text: &str) -> String {
        self.code(MEMBERS[number % MEMBERS.len()], text)
    }

    fn code(self, code: u8, text: &str) -> String {
        if self.is_on && !text.is_empty() { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }
}
