//! A table that executes commands like the kernel. It refuses references to missing objects, and the deletion of
//! objects that are in use.

use std::collections::BTreeMap;

use weft_policy::nft::{Command, Ruleset, Set, Transaction, Value};

/// The table, with its rules as text.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Kernel {
    sets: BTreeMap<String, Set>,
    chains: BTreeMap<String, Vec<String>>,
}

impl Kernel {
    /// A table with this content.
    pub(crate) fn with(ruleset: &Ruleset) -> Self {
        let chains = ruleset.chains.iter().map(|(name, lines)| {
            (name.clone(), lines.iter().map(ToString::to_string).collect::<Vec<_>>())
        });
        Self { sets: ruleset.sets.clone(), chains: chains.collect() }
    }

    /// # Panics
    /// The kernel would refuse a command.
    pub(crate) fn apply(&mut self, transaction: &Transaction) {
        for command in &transaction.commands {
            self.command(command.clone());
        }
    }

    fn command(&mut self, command: Command) {
        match command {
            Command::Delete => *self = Self::default(),
            Command::Create => assert_eq!(*self, Self::default()),
            Command::AddSet(name, kind) => {
                let empty = Set { kind, elements: BTreeMap::new() };
                assert!(self.sets.insert(name, empty).is_none());
            }
            Command::AddElements(name, new) => {
                let elements = &mut self.sets.get_mut(&name).unwrap().elements;
                for (key, value) in new {
                    if let Some(Value::Jump(chain)) = &value {
                        assert!(self.chains.contains_key(chain));
                    }
                    assert!(elements.insert(key, value).is_none());
                }
            }
            Command::DeleteElements(name, gone) => {
                let elements = &mut self.sets.get_mut(&name).unwrap().elements;
                for (key, value) in gone {
                    assert_eq!(elements.remove(&key), Some(value));
                }
            }
            Command::DeleteSet(name) => {
                assert!(!self.is_used(&format!("@{name}")));
                self.sets.remove(&name).unwrap();
            }
            Command::AddChain(name) => assert!(self.chains.insert(name, Vec::new()).is_none()),
            Command::FlushChain(name) => self.chains.get_mut(&name).unwrap().clear(),
            Command::AddRule(chain, rule) => {
                let mut words = rule.split(' ');
                while let Some(word) = words.next() {
                    if let Some(set) = word.strip_prefix('@') {
                        assert!(self.sets.contains_key(set));
                    } else if word == "goto" {
                        assert!(self.chains.contains_key(words.next().unwrap()));
                    }
                }
                self.chains.get_mut(&chain).unwrap().push(rule);
            }
            Command::DeleteChain(name) => {
                assert_eq!(self.chains.remove(&name), Some(Vec::new()));
                assert!(!self.is_used(&name));
                let mut values = self.sets.values().flat_map(|set| set.elements.values());
                assert!(!values.any(|value| *value == Some(Value::Jump(name.clone()))));
            }
        }
    }

    /// Returns whether a rule contains this word.
    fn is_used(&self, word: &str) -> bool {
        self.chains.values().flatten().any(|rule| rule.split(' ').any(|found| found == word))
    }
}
