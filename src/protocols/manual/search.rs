//! The full-text search of the manual.
//!
//! The index maps each term to the sections that contain it or a synonym, with a score for each.
//! Nearly all decisions about the ranking are made while it is built. A query only adds up scores,
//! so `web/search.js` can do the same in a browser, even for a site that no node serves.
//!
//! A section ranks higher if:
//!
//! - it contains more of the query's terms
//! - it uses them often, and they are rare elsewhere (BM25)
//! - they make up much of its heading, or are in the headings above it
//! - it is not about a special subject, such as Kubernetes, that the query does not mention

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Value, json};

use super::terms::{self, SPECIAL_SUBJECTS, SYNONYMS};

// The parameters of BM25.
const SATURATION: f64 = 2.0;
const LENGTH_INFLUENCE: f64 = 0.6;

/// The power to which a term's rarity is raised. Above 1, the precise word of a question, such as
/// `ephemeral`, outweighs a common one, such as `node`, even if that is in a heading.
const RARITY_EXPONENT: f64 = 1.3;

/// The bonus for a term that is a section's whole heading. The terms of a longer one get less.
const HEADING_BONUS: f64 = 5.0;
/// The bonus for a term in the page's title, or in another heading above the section.
const CONTEXT_BONUS: f64 = 0.7;
/// The share of its relevance that a term passes on to its synonyms.
const SYNONYM_SHARE: f64 = 0.5;
/// The percentage of its total that a section keeps if the query omits its special subject.
const OTHER_SUBJECT_PERCENT: u64 = 60;
/// Scores are integers, so that every consumer of the index computes the same order.
const SCORE_SCALE: f64 = 100.0;

/// A section as the index sees it.
pub(super) struct Document<'a> {
    /// The headings above the section, starting with the title of its page.
    pub(super) context: Vec<&'a str>,
    pub(super) heading: &'a str,
    pub(super) text: &'a str,
    /// The factor for all scores of this section.
    pub(super) weight: f64,
}

/// The search index. It identifies a section by its position among the documents.
pub(super) struct Index {
    /// For each term, the sections that match it, and their scores.
    terms: BTreeMap<String, Vec<(usize, u32)>>,
    /// For each section, the terms that name its special subjects. Most sections have none.
    subjects: Vec<BTreeSet<String>>,
}

/// For each term, the sections that contain it, and how well it describes each of them.
type Relevances = BTreeMap<String, Vec<(usize, f64)>>;

/// How a term occurs in one section.
#[derive(Default)]
struct Occurrences {
    in_text: u32,
    /// How much of the heading the term accounts for, from 0 to 1.
    heading_share: f64,
    is_in_context: bool,
}

/// The terms of each word that has been seen. Stemming every occurrence would be much slower.
#[derive(Default)]
struct TermCache(HashMap<String, Vec<String>>);

impl Index {
    pub(super) fn new(documents: &[Document<'_>]) -> Index {
        let groups: Vec<_> = SYNONYMS.iter().map(|group| terms::query_terms(group)).collect();
        let own = relevances(documents);
        let with_synonyms = add_synonyms(&own, &groups);

        let mut terms = BTreeMap::new();
        for (term, sections) in own.iter().chain(&with_synonyms) {
            // A precise word stays rare, even if it has a common synonym.
            let sections_with_term = own.get(term).unwrap_or(sections).len();
            let rarity = (documents.len() as f64 / sections_with_term as f64).ln_1p();
            let rarity = rarity.powf(RARITY_EXPONENT);

            let scores = sections.iter().map(|&(position, relevance)| {
                let score = SCORE_SCALE * documents[position].weight * rarity * relevance;
                (position, score.ceil() as u32)
            });
            terms.insert(term.clone(), scores.collect());
        }
        Index { terms, subjects: special_subjects(documents, &groups) }
    }

    /// Returns the positions of the sections that match `query`, best first. A section's total is
    /// multiplied by the number of terms that it contains, to favor those that cover the question.
    pub(super) fn search(&self, query: &str) -> Vec<usize> {
        let terms = terms::query_terms(query);
        let mut totals = BTreeMap::<usize, (u64, u64)>::new();
        for (position, score) in terms.iter().flat_map(|term| self.scores(term)) {
            let (sum, count) = totals.entry(position).or_default();
            *sum += u64::from(score);
            *count += 1;
        }

        let mut ranked = Vec::new();
        for (position, (sum, count)) in totals {
            let subjects = &self.subjects[position];
            let is_wanted = subjects.is_empty() || terms.iter().any(|term| subjects.contains(term));
            let percent = if is_wanted { 100 } else { OTHER_SUBJECT_PERCENT };
            ranked.push((Reverse(sum * count * percent), position));
        }
        ranked.sort();
        ranked.into_iter().map(|(_, position)| position).collect()
    }

    /// Returns the score of `term` in each section. An unknown term may be an unfinished word, and
    /// stands for all terms that start with it.
    fn scores(&self, term: &str) -> BTreeMap<usize, u32> {
        if let Some(scores) = self.terms.get(term) {
            return scores.iter().copied().collect();
        }

        let mut best = BTreeMap::new();
        let completions = self.terms.iter().filter(|(known, _)| known.starts_with(term));
        for &(position, score) in completions.flat_map(|(_, scores)| scores) {
            let entry = best.entry(position).or_default();
            *entry = score.max(*entry);
        }
        best
    }

    /// Returns the index, and the rules for using it, for `web/search.js`.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "rules": terms::rules_to_json(),
            "otherSubjectPercent": OTHER_SUBJECT_PERCENT,
            "subjects": self.subjects,
            "terms": self.terms,
        })
    }
}

impl Occurrences {
    /// Returns how well a term describes its section, whose `length` is relative to the average.
    fn relevance(&self, length: f64) -> f64 {
        let count = f64::from(self.in_text);
        let damping = SATURATION * (1.0 - LENGTH_INFLUENCE + LENGTH_INFLUENCE * length);
        count * (SATURATION + 1.0) / (count + damping)
            + HEADING_BONUS * self.heading_share
            + CONTEXT_BONUS * f64::from(self.is_in_context)
    }
}

impl TermCache {
    /// Calls `visit` for each occurrence of a term in `text`.
    fn for_each_term(&mut self, text: &str, mut visit: impl FnMut(String)) {
        for word in terms::words(&text.to_ascii_lowercase()) {
            let word_terms = self.0.entry(word.to_owned());
            for term in word_terms.or_insert_with(|| terms::word_terms(word)) {
                visit(term.clone());
            }
        }
    }
}

fn relevances(documents: &[Document<'_>]) -> Relevances {
    let total_bytes: usize = documents.iter().map(|document| document.text.len()).sum();
    let average_bytes = total_bytes as f64 / documents.len() as f64;

    let mut cache = TermCache::default();
    let mut relevances = Relevances::new();
    for (position, document) in documents.iter().enumerate() {
        let length = document.text.len() as f64 / average_bytes;
        for (term, occurrences) in count_terms(document, &mut cache) {
            relevances.entry(term).or_default().push((position, occurrences.relevance(length)));
        }
    }
    relevances
}

fn count_terms(document: &Document<'_>, cache: &mut TermCache) -> BTreeMap<String, Occurrences> {
    let mut found = BTreeMap::<String, Occurrences>::new();
    cache.for_each_term(document.text, |term| found.entry(term).or_default().in_text += 1);
    for heading in &document.context {
        cache.for_each_term(heading, |term| found.entry(term).or_default().is_in_context = true);
    }

    // Count the parts of an identifier separately, and not the number of a step.
    let letters = document.heading.replace(|c: char| !c.is_ascii_alphabetic(), " ");
    let topics = terms::query_terms(&letters).len().max(1);
    let share = (topics as f64).sqrt().recip();
    cache.for_each_term(document.heading, |term| {
        found.entry(term).or_default().heading_share = share;
    });
    found
}

/// Returns the relevances of the terms in `groups`, including the sections of their synonyms.
fn add_synonyms(own: &Relevances, groups: &[Vec<String>]) -> Relevances {
    let mut merged = Relevances::new();
    for group in groups {
        for term in group {
            let sections = merged.entry(term.clone()).or_default();
            for synonym in group {
                let share = if synonym == term { 1.0 } else { SYNONYM_SHARE };
                let borrowed = own.get(synonym).into_iter().flatten();
                sections
                    .extend(borrowed.map(|(position, relevance)| (*position, share * relevance)));
            }
        }
    }

    // Keep only the best match in each section.
    for sections in merged.values_mut() {
        sections.sort_by(|a, b| a.0.cmp(&b.0).then(b.1.total_cmp(&a.1)));
        sections.dedup_by_key(|(position, _)| *position);
    }
    merged
}

/// Returns, for each document, the special subjects in and above its heading, with their synonyms.
fn special_subjects(documents: &[Document<'_>], groups: &[Vec<String>]) -> Vec<BTreeSet<String>> {
    let special = terms::query_terms(SPECIAL_SUBJECTS);
    let subjects = documents.iter().map(|document| {
        let headings = format!("{} {}", document.context.join(" "), document.heading);
        let mut named = terms::query_terms(&headings);
        named.retain(|term| special.contains(term));

        let related = groups.iter().filter(|group| named.iter().any(|term| group.contains(term)));
        related.flatten().chain(&named).cloned().collect()
    });
    subjects.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    fn index(sections: &[(&str, &str, f64)]) -> Index {
        let documents = sections.iter().map(|&(heading, text, weight)| Document {
            context: vec!["Page"],
            heading,
            text,
            weight,
        });
        Index::new(&documents.collect::<Vec<_>>())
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

    #[test]
    fn a_synonym_is_found_after_the_word_itself() {
        let index = index(&[("One", "Remove it.", 1.0), ("Two", "Delete it.", 1.0)]);
        assert_eq!(index.search("delete"), [1, 0]);
        assert_eq!(index.search("remove"), [0, 1]);
    }

    #[test]
    fn an_identifier_is_found_whole_and_by_its_parts() {
        let index = index(&[("One", "No leader.", 1.0), ("Two", "no_leader", 1.0)]);
        assert_eq!(index.search("no_leader"), [1]);
        assert_eq!(index.search("leader").len(), 2);
    }

    #[test]
    fn a_heading_that_the_query_covers_comes_before_a_longer_one() {
        let index = index(&[("Restore one path", "Run it.", 1.0), ("Restore", "Run it.", 1.0)]);
        assert_eq!(index.search("restore"), [1, 0]);
    }

    #[test]
    fn a_special_subject_comes_first_only_if_the_query_mentions_it() {
        let index = index(&[("Kubernetes", "Upgrade it.", 1.0), ("Other", "Upgrade it.", 0.9)]);
        assert_eq!(index.search("upgrade"), [1, 0]);
        assert_eq!(index.search("upgrade on k8s"), [0, 1]);
    }
}
