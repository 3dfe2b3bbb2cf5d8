//! The oracle of a list to which clients append tokens, each with an idempotency key and repeated
//! until the outcome is certain.
//!
//! Every list that a read returns is a prefix of every longer one; every acknowledged token is in
//! every later list; no token is in a list twice.

use std::collections::BTreeSet;

/// The known state of a list.
#[derive(Debug, Default)]
pub struct List {
    /// The longest list that was returned.
    longest: Vec<String>,
    /// Tokens that were acknowledged, and those that were sent.
    acknowledged: BTreeSet<String>,
    sent: BTreeSet<String>,
    /// The length of the longest list that any completed operation has returned.
    floor: usize,
}

impl List {
    /// Returns the minimum that a read which begins now must return: a length, and all acknowledged
    /// tokens.
    pub fn floor(&self) -> (usize, BTreeSet<String>) {
        (self.floor, self.acknowledged.clone())
    }

    /// Records the start of an append.
    pub fn begin(&mut self, token: &str) {
        self.sent.insert(token.to_owned());
    }

    /// Records an acknowledged append, with the list in its response.
    pub fn done(&mut self, token: &str, text: &str) -> Result<(), String> {
        let list = self.shown(text)?;
        if list.last().map(String::as_str) != Some(token) {
            return Err(format!("the append of {token} was answered by {text:?}"));
        }
        self.acknowledged.insert(token.to_owned());
        Ok(())
    }

    /// Checks a linearizable read; `floor` was complete when it began.
    pub fn read(&mut self, text: &str, floor: &(usize, BTreeSet<String>)) -> Result<(), String> {
        let list = self.shown(text)?;
        if list.len() < floor.0 {
            return Err(format!("{} tokens were shown after {}", list.len(), floor.0));
        }
        let has: BTreeSet<&String> = list.iter().collect();
        match floor.1.iter().find(|token| !has.contains(token)) {
            Some(lost) => Err(format!("{lost} was acknowledged and is not in {text:?}")),
            None => Ok(()),
        }
    }

    fn shown(&mut self, text: &str) -> Result<Vec<String>, String> {
        let list: Vec<String> =
            text.split(',').filter(|token| !token.is_empty()).map(str::to_owned).collect();
        let mut seen = BTreeSet::new();
        for token in &list {
            if !seen.insert(token) {
                return Err(format!("no request applied twice: {token} is twice in {text:?}"));
            }
            if !self.sent.contains(token) {
                return Err(format!("{token} was never appended"));
            }
        }
        let shared = list.iter().zip(&self.longest).take_while(|(a, b)| a == b).count();
        if shared < list.len().min(self.longest.len()) {
            return Err(format!("{text:?} and {:?} are not one order", self.longest));
        }
        if list.len() > self.longest.len() {
            self.longest.clone_from(&list);
        }
        self.floor = self.floor.max(list.len());
        Ok(list)
    }
}
