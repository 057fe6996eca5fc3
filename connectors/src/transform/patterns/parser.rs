//! Compiles a regular expression. Syntax that it does not know is an error, never a literal.
//!
//! It also reads the syntax of `regex`, such as `\pL`, wherever that would otherwise be an error.

use bytes::Bytes;
use regex_syntax::hir::ClassUnicode;

use super::matcher::{Inner, Instruction, is_ascii_word_boundary, is_word_boundary};
use super::visits::Forks;
use super::{Pattern, class};

/// Maximum length of a pattern.
const MAX_PATTERN_BYTES: usize = 1024;
/// Maximum length of its flags.
const MAX_FLAGS: usize = 16;
/// Maximum length of a compiled pattern, in which each repetition is written out.
const MAX_INSTRUCTIONS: usize = 40_000;
/// Maximum number of groups in a pattern, and of levels in it.
const MAX_GROUPS: usize = 32;
/// The slots before this one hold the start and the end of each group.
pub(super) const FIRST_LOOP_SLOT: usize = 2 * MAX_GROUPS;
const TOO_LARGE: &str = "it exceeds size limits; lower its counts";
const START: Instruction = Instruction::Assert(|_, at| at == 0);
const END: Instruction = Instruction::Assert(|text, at| matches!(text[at..], [] | [b'\n']));

type Code = Vec<Instruction>;
type Parsed<T = Code> = Result<T, &'static str>;

#[derive(Clone, Copy, Default)]
struct Modes {
    ignores_case: bool,
    is_extended: bool,
    dot_matches_all: bool,
    is_multiline: bool,
    is_ascii: bool,
    swaps_greed: bool,
}

struct Parser<'a> {
    rest: &'a str,
    modes: Modes,
    depth: usize,
    names: Vec<Option<Bytes>>,
    slots: usize,
}

pub(super) fn parse(source: &str, flags: &str) -> Parsed<Pattern> {
    require(source.len() <= MAX_PATTERN_BYTES, "it is longer than 1024 bytes")?;
    require(
        flags.len() <= MAX_FLAGS && flags.chars().all(|flag| "gimnpsx".contains(flag)),
        "the flags are g, i, m, n, p, s and x",
    )?;

    let modes = Modes {
        ignores_case: flags.contains('i'),
        is_extended: flags.contains('x'),
        dot_matches_all: flags.contains(['m', 'p']),
        ..Modes::default()
    };
    let mut parser = Parser { rest: source, modes, depth: 0, names: Vec::new(), slots: FIRST_LOOP_SLOT };
    let mut code = either(parser.branches()?);
    require(parser.rest.is_empty(), "unopened group")?;

    code.push(Instruction::Accept);
    let forks = Forks::of(&code);
    Ok(Pattern {
        source: source.to_owned(),
        flags: flags.to_owned(),
        code,
        forks,
        names: parser.names,
        slots: parser.slots,
    })
}

fn require(holds: bool, error: &'static str) -> Parsed<()> {
    holds.then_some(()).ok_or(error)
}

impl<'a> Parser<'a> {
    fn accept(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self) -> Parsed<char> {
        let character = self.rest.chars().next().ok_or("it ends within a class, a group or an escape")?;
        self.rest = &self.rest[character.len_utf8()..];
        Ok(character)
    }

    fn take_several(&mut self, count: usize) -> Parsed<String> {
        (0..count).map(|_| self.take()).collect()
    }

    fn until(&mut self, end: &str) -> Parsed<&'a str> {
        let (text, rest) = self.rest.split_once(end).ok_or("unclosed name")?;
        self.rest = rest;
        Ok(text)
    }

    fn skip_comments(&mut self) {
        while self.modes.is_extended {
            self.rest = self.rest.trim_ascii_start();
            if !self.accept("#") {
                break;
            }
            self.rest = self.rest.split_once('\n').map_or("", |(_, rest)| rest);
        }
    }

    fn branches(&mut self) -> Parsed<Vec<Code>> {
        let mut branches = vec![self.sequence()?];
        while self.accept("|") {
            branches.push(self.sequence()?);
            require(branches.iter().map(Vec::len).sum::<usize>() <= MAX_INSTRUCTIONS, TOO_LARGE)?;
        }
        Ok(branches)
    }

    fn sequence(&mut self) -> Parsed {
        let mut code = Code::new();
        let mut follows_single = false;
        self.skip_comments();

        while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
            require(self.counts().is_none(), "a repetition has nothing to repeat")?;
            let mut piece = self.atom()?;
            while let Some((min, max)) = self.counts() {
                piece = self.repeat(&piece, min, max)?;
            }

            // One character of the text, such as `ß`, can match several of the pattern.
            match (code.last_mut(), &piece[..]) {
                (Some(Instruction::Folded(text)), [Instruction::Folded(more)]) if follows_single => {
                    *text = format!("{text}{more}").into()
                }
                _ => code.extend_from_slice(&piece),
            }
            follows_single = piece.len() == 1;
            require(code.len() <= MAX_INSTRUCTIONS, TOO_LARGE)?;
        }
        Ok(code)
    }

    /// Reads the minimum and maximum of a repetition. A brace that starts none is a literal.
    fn counts(&mut self) -> Option<(usize, Option<usize>)> {
        self.skip_comments();
        for (symbol, counts) in [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))] {
            if self.accept(symbol) {
                return Some(counts);
            }
        }

        let (inside, rest) =
            self.rest.strip_prefix('{')?.split_once('}').filter(|(inside, _)| !inside.contains('+'))?;
        let (min, max) = inside.split_once(',').unwrap_or((inside, inside));
        let counts = (min.parse().ok()?, if max.is_empty() { None } else { Some(max.parse().ok()?) });
        self.rest = rest;
        Some(counts)
    }

    fn repeat(&mut self, piece: &[Instruction], min: usize, max: Option<usize>) -> Parsed {
        require(max.is_none_or(|max| min <= max), "the counts of a repetition are in the wrong order")?;
        require(max.unwrap_or(min).max(1).saturating_mul(piece.len() + 1) <= MAX_INSTRUCTIONS, TOO_LARGE)?;

        let is_lazy = self.accept("?") != self.modes.swaps_greed;
        let fork = |skipped: usize| {
            let exit = skipped as isize + 1;
            if is_lazy { Instruction::Fork(exit, 1) } else { Instruction::Fork(1, exit) }
        };

        let mut code: Code = (0..min).flat_map(|_| piece).cloned().collect();
        if let Some(max) = max {
            for remaining in (1..=max - min).rev() {
                code.push(fork(remaining * (piece.len() + 1) - 1));
                code.extend_from_slice(piece);
            }
        } else {
            let mut body = piece.to_vec();
            if !matches!(piece, [Instruction::Set(_)]) {
                body.insert(0, Instruction::Save(self.slots));
                body.push(Instruction::ExitIfEmpty(self.slots));
                self.slots += 1;
            }
            body.push(Instruction::Jump(-1 - body.len() as isize));
            code.push(fork(body.len()));
            code.extend(body);
        }

        Ok(if !is_lazy && self.accept("+") { inner(Inner::Atomic, code) } else { code })
    }

    fn atom(&mut self) -> Parsed {
        if let Some(set) = self.named_set(false)? {
            return Ok(vec![Instruction::Set(set.into())]);
        }

        let start = self.rest;
        let instruction = match self.take()? {
            '(' => return self.group(),
            '[' => Instruction::Set(self.brackets().or_else(|error| self.set_operation(start).ok_or(error))?.into()),
            '.' if self.modes.dot_matches_all => Instruction::Set(class::range('\0', char::MAX).into()),
            '.' => Instruction::Set(class::negated_if(true, class::range('\n', '\n')).into()),
            '^' if self.modes.is_multiline => {
                Instruction::Assert(|text, at| at == 0 || (text[at - 1] == b'\n' && at < text.len()))
            }
            '$' if self.modes.is_multiline => {
                Instruction::Assert(|text, at| matches!(text.get(at), None | Some(b'\n')))
            }
            '^' => START,
            '$' => END,
            '\\' => self.escape()?,
            character => self.literal(character),
        };
        Ok(vec![instruction])
    }

    fn literal(&self, character: char) -> Instruction {
        if self.modes.ignores_case {
            Instruction::Folded(class::fold(character).collect::<String>().into())
        } else {
            Instruction::Set(class::range(character, character).into())
        }
    }

    fn escape(&mut self) -> Parsed<Instruction> {
        Ok(match self.take()? {
            'A' => START,
            'Z' => END,
            'z' => Instruction::Assert(|text, at| at == text.len()),
            'b' if self.modes.is_ascii => Instruction::Assert(is_ascii_word_boundary),
            'B' if self.modes.is_ascii => Instruction::Assert(|text, at| !is_ascii_word_boundary(text, at)),
            'b' => Instruction::Assert(is_word_boundary),
            'B' => Instruction::Assert(|text, at| !is_word_boundary(text, at)),
            digit @ '1'..='9' if !self.modes.ignores_case && !self.rest.starts_with(char::is_numeric) => {
                let index = digit as usize - '1' as usize;
                require(index < self.names.len(), "a backreference must follow its group")?;
                Instruction::Backreference(index)
            }
            other => self.escaped(other).map(|character| self.literal(character))?,
        })
    }

    fn escaped(&mut self, letter: char) -> Parsed<char> {
        let code = |digits: &str| u32::from_str_radix(digits, 16).ok().and_then(char::from_u32);
        let character = match letter {
            'x' | 'u' | 'U' if self.accept("{") => code(self.until("}")?),
            'x' => code(&self.take_several(2)?),
            'u' => code(&self.take_several(4)?),
            'U' => code(&self.take_several(8)?),
            'v' => Some('\x0b'),
            _ if letter.is_ascii_alphanumeric() => "aefnrt".find(letter).map(|at| b"\x07\x1b\x0c\n\r\t"[at].into()),
            _ => Some(letter),
        };
        character.ok_or(r"unsupported escape; write a character's code as `\x{e9}`")
    }

    /// Reads a set such as `\d`, `\p{L}` or `[:alpha:]`.
    fn named_set(&mut self, is_in_brackets: bool) -> Parsed<Option<ClassUnicode>> {
        let mut is_negated = self.rest.as_bytes().get(1).is_some_and(u8::is_ascii_uppercase);
        let set = if self.accept(r"\d") || self.accept(r"\D") {
            class::posix("digit")
        } else if self.accept(r"\s") || self.accept(r"\S") {
            class::posix("space")
        } else if self.accept(r"\w") || self.accept(r"\W") {
            if is_in_brackets { class::posix("word") } else { Some(class::WORD.clone()) }
        } else if self.accept(r"\p{") || self.accept(r"\P{") {
            let name = self.until("}")?;
            class::lookup(&format!(r"\p{{{name}}}")).or_else(|| class::posix(&name.to_ascii_lowercase()))
        } else if self.accept(r"\p") || self.accept(r"\P") {
            class::lookup(&format!(r"\p{}", self.take()?))
        } else if is_in_brackets && self.accept("[:") {
            is_negated = self.accept("^");
            class::posix(self.until(":]")?)
        } else {
            return Ok(None);
        };

        let mut set = set.ok_or("unsupported class; list its characters")?;
        if self.modes.is_ascii {
            set.intersect(&class::range('\0', '\x7f'));
        }
        Ok(Some(class::negated_if(is_negated, set)))
    }

    fn brackets(&mut self) -> Parsed<ClassUnicode> {
        let is_negated = self.accept("^");
        let mut set = self.member()?;
        while !self.accept("]") {
            set.union(&self.member()?);
        }

        if self.modes.ignores_case {
            set.try_case_fold_simple().map_err(|_| "this build cannot ignore case")?;
        }
        Ok(class::negated_if(is_negated, set))
    }

    /// Reads a class such as `[\w--\d]` again, from its opening bracket.
    fn set_operation(&mut self, start: &'a str) -> Option<ClassUnicode> {
        let source = class::leading(start).filter(|source| source.contains("--"))?;
        self.rest = &start[source.len()..];

        let mode = if self.modes.ignores_case { "(?i)" } else { "" };
        class::lookup(&format!("{mode}{source}"))
    }

    fn member(&mut self) -> Parsed<ClassUnicode> {
        if let Some(set) = self.named_set(true)? {
            return Ok(set);
        }

        let first = self.member_character()?;
        let last = if !self.rest.starts_with("-]") && self.accept("-") { self.member_character()? } else { first };
        require(first <= last, "a range of characters is in the wrong order")?;
        Ok(class::range(first, last))
    }

    fn member_character(&mut self) -> Parsed<char> {
        if self.accept("\\") { self.take().and_then(|letter| self.escaped(letter)) } else { self.take() }
    }

    fn group(&mut self) -> Parsed {
        for (prefix, kind) in [("?=", Inner::Required), ("?!", Inner::Forbidden), ("?>", Inner::Atomic)] {
            if self.accept(prefix) {
                return Ok(inner(kind, either(self.enclosed(self.modes)?)));
            }
        }

        for (prefix, kind) in [("?<=", Inner::Required), ("?<!", Inner::Forbidden)] {
            if self.accept(prefix) {
                let branches = self.enclosed(self.modes)?.into_iter().map(behind).collect::<Parsed<_>>()?;
                return Ok(inner(kind, either(branches)));
            }
        }

        let name = if self.accept("?<") || self.accept("?P<") { Some(self.until(">")?) } else { None };
        if name.is_none() && self.accept("?") {
            return self.with_modes();
        }

        require(self.names.len() < MAX_GROUPS, "it has more than 32 groups")?;
        let slot = 2 * self.names.len();
        self.names.push(name.map(|name| Bytes::copy_from_slice(name.as_bytes())));

        let body = either(self.enclosed(self.modes)?);
        Ok([vec![Instruction::Save(slot)], body, vec![Instruction::Save(slot + 1)]].concat())
    }

    /// Reads the rest of `(?i)` or `(?i:…)`.
    fn with_modes(&mut self) -> Parsed {
        let mut modes = self.modes;
        let mut is_on = true;
        loop {
            match self.take()? {
                '-' => is_on = false,
                'i' => modes.ignores_case = is_on,
                'm' => modes.is_multiline = is_on,
                's' => modes.dot_matches_all = is_on,
                'x' => modes.is_extended = is_on,
                'u' => modes.is_ascii = !is_on,
                'U' => modes.swaps_greed = is_on,
                ':' => return self.enclosed(modes).map(either),
                ')' => break,
                _ => return Err("unsupported kind of group"),
            }
        }

        self.modes = modes;
        Ok(Code::new())
    }

    /// Reads the branches of a group, and its closing parenthesis.
    fn enclosed(&mut self, modes: Modes) -> Parsed<Vec<Code>> {
        require(self.depth < MAX_GROUPS, "it has more than 32 levels")?;

        let outer = std::mem::replace(&mut self.modes, modes);
        self.depth += 1;
        let branches = self.branches()?;
        self.depth -= 1;
        self.modes = outer;

        require(self.accept(")"), "unclosed group")?;
        Ok(branches)
    }
}

fn either(branches: Vec<Code>) -> Code {
    let join = |others: Code, first: Code| {
        let fork = Instruction::Fork(1, first.len() as isize + 2);
        let exit = Instruction::Jump(others.len() as isize + 1);
        [fork].into_iter().chain(first).chain([exit]).chain(others).collect()
    };
    branches.into_iter().rev().reduce(join).unwrap_or_default()
}

fn inner(kind: Inner, mut code: Code) -> Code {
    code.push(Instruction::Accept);
    code.insert(0, Instruction::Inner(kind, code.len() as isize));
    code
}

fn behind(mut code: Code) -> Parsed {
    let length = |instruction: &Instruction| match instruction {
        Instruction::Set(_) => Ok(1),
        Instruction::Folded(text) => Ok(text.chars().count()),
        Instruction::Assert(_) | Instruction::Save(_) => Ok(0),
        _ => Err("each branch of a lookbehind must have a fixed length"),
    };

    code.insert(0, Instruction::Back(code.iter().map(length).sum::<Parsed<_>>()?));
    Ok(code)
}
