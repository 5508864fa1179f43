//! Rewrites names by a pattern of the operator's, as Java's `matches` and `replaceAll` do. The time is linear in the name.

use regex_automata::nfa::thompson::NFA;
use regex_automata::nfa::thompson::pikevm::PikeVM;

/// A pattern, and what replaces it.
#[derive(Clone, Debug)]
pub struct Replacer {
    whole: PikeVM,
    anywhere: PikeVM,
    replacement: Vec<Part>,
}

#[derive(Clone, Debug)]
enum Part {
    Letter(char),
    Group(usize),
}

impl Replacer {
    /// In `replacement`, `$1` to `$9` are the groups, and a backslash protects the next character.
    ///
    /// # Errors
    /// What is wrong with one of the two.
    pub fn new(pattern: &str, replacement: &str) -> Result<Replacer, String> {
        let compile = |pattern: &str| {
            let tree = crate::syntax::read(pattern, false).ok();
            let automaton = tree.and_then(|it| NFA::compiler().build_from_hir(&it).ok());
            automaton.and_then(|it| PikeVM::new_from_nfa(it).ok()).ok_or_else(|| {
                "it is not a regular expression without look-around and backreferences".to_owned()
            })
        };
        let (anywhere, whole) = (compile(pattern)?, compile(&format!("^(?:{pattern})$"))?);
        let groups = anywhere.create_captures().group_info().all_group_len();
        let (mut letters, mut parts) = (replacement.chars(), Vec::new());
        while let Some(letter) = letters.next() {
            parts.push(match letter {
                '\\' => {
                    Part::Letter(letters.next().ok_or("its replacement ends with a backslash")?)
                }
                '$' => {
                    let group = letters.next().and_then(|it| it.to_digit(10)).map(|it| it as usize);
                    Part::Group(
                        group
                            .filter(|it| *it < groups)
                            .ok_or("a $ in its replacement names no group")?,
                    )
                }
                _ => Part::Letter(letter),
            });
        }
        Ok(Replacer { whole, anywhere, replacement: parts })
    }

    /// `None` unless the pattern matches all of `name`.
    #[must_use]
    pub fn replace(&self, name: &str) -> Option<String> {
        if !self.whole.is_match(&mut self.whole.create_cache(), name) {
            return None;
        }
        let (mut replaced, mut copied) = (String::new(), 0);
        for found in self.anywhere.captures_iter(&mut self.anywhere.create_cache(), name) {
            let all = found.get_match()?;
            replaced += &name[copied..all.start()];
            for part in &self.replacement {
                match part {
                    Part::Letter(letter) => replaced.push(*letter),
                    Part::Group(index) => {
                        replaced += found.get_group(*index).map_or("", |it| &name[it])
                    }
                }
            }
            copied = all.end();
        }
        Some(replaced + &name[copied..])
    }
}
