//! The full-text search of the manual.
//!
//! The index maps each term to the sections that contain it, with a score for each. All decisions
//! about the ranking are made while it is built. A query only adds up scores, so `web/search.js`
//! can do the same in a browser, even for a site that no node serves.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Value, json};

/// Words that say nothing about the topic of a question.
const IGNORED: &[&str] = &[
    "a", "an", "and", "are", "be", "can", "do", "does", "for", "have", "how", "i", "in", "is",
    "it", "my", "need", "needs", "of", "on", "s", "the", "to", "turn", "what", "when", "where",
    "which", "why", "with",
];
/// The endings that are removed from a word, so that `upgrading` finds `upgrade`. Only the first
/// one that fits is removed.
const ENDINGS: &[&str] = &["ing", "ed", "es", "e", "s"];
/// The number of characters that must remain of a word.
const STEM_CHARS_MIN: usize = 3;

// The score of a term is that of BM25, plus a bonus if it is part of a heading.
const SATURATION: f64 = 1.2;
const LENGTH_INFLUENCE: f64 = 0.6;
const HEADING_BONUS: f64 = 2.0;
const TITLE_BONUS: f64 = 0.4;
/// Scores are integers, so that every consumer of the index computes the same order.
const SCORE_SCALE: f64 = 100.0;

/// A section as the index sees it.
pub(super) struct Document<'a> {
    /// The title of the section's page.
    pub(super) title: &'a str,
    pub(super) heading: &'a str,
    pub(super) text: &'a str,
    /// The factor for all scores of this section, from 0 to 1.
    pub(super) weight: f64,
}

/// For each term, the positions of the sections that contain it, and their scores.
pub(super) struct Index(BTreeMap<String, Vec<(usize, u32)>>);

/// How a term occurs in one section.
#[derive(Default)]
struct Occurrences {
    in_text: u32,
    is_in_heading: bool,
    is_in_title: bool,
}

impl Index {
    pub(super) fn new(documents: &[Document<'_>]) -> Index {
        let counted: Vec<_> = documents.iter().map(count_terms).collect();
        let mut sections_with = BTreeMap::<&str, usize>::new();
        for term in counted.iter().flat_map(BTreeMap::keys) {
            *sections_with.entry(term).or_default() += 1;
        }

        let total_bytes: usize = documents.iter().map(|document| document.text.len()).sum();
        let average_bytes = total_bytes as f64 / documents.len() as f64;

        let mut index = BTreeMap::<String, Vec<_>>::new();
        for (position, (document, terms)) in documents.iter().zip(&counted).enumerate() {
            let length = document.text.len() as f64 / average_bytes;
            for (term, occurrences) in terms {
                let rarity = (documents.len() as f64 / sections_with[&**term] as f64).ln_1p();
                let score = SCORE_SCALE * document.weight * rarity * occurrences.relevance(length);
                index.entry(term.clone()).or_default().push((position, score.ceil() as u32));
            }
        }
        Index(index)
    }

    /// Returns the positions of the sections that match `query`, best first. A section's total is
    /// multiplied by the number of terms that it contains, to favor those that cover the question.
    pub(super) fn search(&self, query: &str) -> Vec<usize> {
        let mut totals = BTreeMap::<usize, (u64, u64)>::new();
        for term in query_terms(query) {
            for (position, score) in self.scores(&term) {
                let (sum, terms) = totals.entry(position).or_default();
                *sum += u64::from(score);
                *terms += 1;
            }
        }

        let mut ranked: Vec<_> = totals.into_iter().collect();
        ranked.sort_by_key(|(_, (sum, terms))| Reverse(sum * terms));
        ranked.into_iter().map(|(position, _)| position).collect()
    }

    /// Returns the score of `term` in each section. An unknown term may be an unfinished word, and
    /// stands for all terms that start with it.
    fn scores(&self, term: &str) -> BTreeMap<usize, u32> {
        if let Some(scores) = self.0.get(term) {
            return scores.iter().copied().collect();
        }

        let mut best = BTreeMap::new();
        let completions = self.0.iter().filter(|(known, _)| known.starts_with(term));
        for &(position, score) in completions.flat_map(|(_, scores)| scores) {
            let entry = best.entry(position).or_default();
            *entry = score.max(*entry);
        }
        best
    }

    /// Returns the index, and the rules for turning a query into terms, for `web/search.js`.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "ignored": IGNORED,
            "endings": ENDINGS,
            "stemCharsMin": STEM_CHARS_MIN,
            "terms": self.0,
        })
    }
}

impl Occurrences {
    /// Returns how well a term describes its section, whose `length` is relative to the average.
    fn relevance(&self, length: f64) -> f64 {
        let count = f64::from(self.in_text);
        let damping = SATURATION * (1.0 - LENGTH_INFLUENCE + LENGTH_INFLUENCE * length);
        count * (SATURATION + 1.0) / (count + damping)
            + HEADING_BONUS * f64::from(u8::from(self.is_in_heading))
            + TITLE_BONUS * f64::from(u8::from(self.is_in_title))
    }
}

fn count_terms(document: &Document<'_>) -> BTreeMap<String, Occurrences> {
    let mut terms = BTreeMap::<String, Occurrences>::new();
    for word in words(document.text) {
        terms.entry(stem(word)).or_default().in_text += 1;
    }
    for word in words(document.heading) {
        terms.entry(stem(word)).or_default().is_in_heading = true;
    }
    for word in words(document.title) {
        terms.entry(stem(word)).or_default().is_in_title = true;
    }
    terms
}

/// Returns the terms to look up for `query`.
fn query_terms(query: &str) -> Vec<String> {
    let is_topical = |word: &String| !IGNORED.contains(&word.as_str());
    let has_topic = words(query).any(|word| is_topical(&word));
    words(query).filter(|word| is_topical(word) || !has_topic).map(stem).collect()
}

/// Splits `text` into lowercase words. An identifier such as `no_leader` stays one word.
fn words(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).map(str::to_ascii_lowercase)
}

fn stem(mut word: String) -> String {
    let fits =
        |ending: &&&str| word.ends_with(**ending) && word.len() >= ending.len() + STEM_CHARS_MIN;
    let removed = ENDINGS.iter().find(fits).map_or(0, |ending| ending.len());
    word.truncate(word.len() - removed);
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(sections: &[(&str, &str, f64)]) -> Index {
        let documents: Vec<_> = sections
            .iter()
            .map(|&(heading, text, weight)| Document { title: "Page", heading, text, weight })
            .collect();
        Index::new(&documents)
    }

    #[test]
    fn a_word_is_found_in_other_forms_and_while_it_is_typed() {
        let index = index(&[("Backups", "Save the state.", 1.0), ("Upgrade", "Restart.", 1.0)]);
        for query in ["upgrade", "Upgrading", "upgrades", "upgraded", "upg", "How do I upgrade?"] {
            assert_eq!(index.search(query), [1], "{query}");
        }
        for query in ["", "?", "downgrade"] {
            assert!(index.search(query).is_empty(), "{query}");
        }
    }

    #[test]
    fn headings_and_guides_come_first() {
        let index = index(&[
            ("Other", "Drain it.", 0.5),
            ("Other", "Drain it.", 1.0),
            ("Drain", "Do this.", 1.0),
        ]);
        assert_eq!(index.search("drain"), [2, 1, 0]);
    }
}
