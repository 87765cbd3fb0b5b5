//! Turns text into the terms that the search compares. `web/search.js` applies the same rules to a
//! query, and gets their tables with the index.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde_json::{Value, json};

/// Words that say nothing about the topic of a question, including the parts of contractions.
const IGNORED: &str = "a about after all am an and another any are as at be because been before \
    being but by can could did didn do does doesn doing don for from get gets getting had has have \
    how i if in into is isn it its me much my need needs of often on or our please possible s \
    should so some t that the their them then there these they this to too us use used uses using \
    want was way we were what when where which who why will with won work works would you your";

/// The endings that are replaced in a word, so that `upgrading` finds `upgrade`, and `deletion`
/// finds `delete`. Each step applies the first of its rules that fits.
const STEMMING_STEPS: &[&[(&str, &str)]] = &[
    &[("ies", "y"), ("ied", "y"), ("ss", "ss"), ("us", "us"), ("s", "")],
    &[("eed", "eed"), ("ing", ""), ("ed", ""), ("ly", ""), ("ment", ""), ("ership", "er")],
    &[("ation", "at"), ("tion", "t"), ("ery", "er")],
    &[("istrat", "ister"), ("urat", "ur"), ("llat", "l"), ("e", "")],
    &[("gg", "g"), ("ll", "l"), ("nn", "n"), ("pp", "p"), ("rr", "r"), ("tt", "t")],
];
/// The number of characters that must remain of a word.
const STEM_CHARS_MIN: usize = 3;

/// Groups of words that people use for the same thing. A word can be in several groups.
pub(super) const SYNONYMS: &[&str] = &[
    // Actions
    "add create make new generate",
    "delete remove erase drop purge wipe",
    "deregister unregister",
    "change set configure modify edit adjust switch",
    "increase raise grow expand",
    "decrease reduce lower shrink",
    "enable activate",
    "disable deactivate off",
    "stop shutdown terminate kill",
    "start launch",
    "restart reboot",
    "rotate renew replace",
    "undo revert rollback",
    "downgrade rollback",
    "restore recover",
    "initialize init bootstrap",
    "list show see view print display",
    "find discover lookup resolve",
    "watch subscribe follow notify",
    "store save keep persist",
    "grant give allow permit",
    "deny reject refuse forbidden",
    "block ban blacklist blocklist",
    "migrate move",
    "check verify validate",
    "troubleshoot debug diagnose",
    "simulate inject",
    // Things
    "node server member machine",
    "instance provider",
    "client application app",
    "library sdk",
    "config configuration setting option",
    "directory folder dir",
    "disk storage volume",
    "state database db",
    "memory ram",
    "cpu core thread",
    "maximum max largest biggest longest limit",
    "minimum min smallest shortest",
    "size big large",
    "timeout ttl expire expiry expiration",
    "heartbeat keepalive",
    "quorum majority",
    "tls ssl https encrypt",
    "certificate cert",
    "authentication auth login",
    "password credentials",
    "permission access acl authorization rbac role",
    "administrator admin superuser",
    "user account",
    "key kv",
    "lock mutex",
    "metadata label tag",
    "console ui dashboard gui",
    "command cli terminal",
    "alert alarm",
    "chaos jepsen",
    "tour tutorial quickstart",
    "site datacenter dc region",
    "container docker podman",
    "kubernetes k8s helm",
    "zookeeper zk",
    "javascript js nodejs typescript",
    "go golang",
    "difference differ compare comparison versus vs",
    "performance throughput benchmark fast speed",
    // States
    "dead crashed died",
    "fail failure error",
    "lost lose loss forgot",
    "missing disappear vanish",
    "stuck hang hung frozen",
    "stale outdated",
    "full fill",
    "slow latency",
    "several multiple multi",
    "previous earlier older old",
];

/// The products, languages and features that only some readers use. A section that names one in its
/// heading or title is rarely the answer to a question that does not.
pub(super) const SPECIAL_SUBJECTS: &str = "consul curator dns dubbo envoy etcd eureka grpc \
    javascript kubernetes migrate mirror nacos nginx python rust site spring textbook xds zookeeper";

/// Returns the terms to look up for `query`, each once.
pub(super) fn query_terms(query: &str) -> Vec<String> {
    let query = query.to_ascii_lowercase();
    let has_topic = words(&query).any(|word| !is_ignored(word));
    let topical = words(&query).filter(|word| !has_topic || !is_ignored(word));

    let mut terms: Vec<_> = topical.map(stem).collect();
    terms.sort();
    terms.dedup();
    terms
}

/// Returns the terms under which a lowercase `word` of the manual is found. An identifier such as
/// `data_dir` is also found by its parts.
pub(super) fn word_terms(word: &str) -> Vec<String> {
    let mut terms = vec![stem(word)];
    if word.contains('_') {
        terms.extend(word.split('_').filter(|part| !part.is_empty()).map(stem));
    }
    terms
}

/// Splits `text` into words. An identifier such as `no_leader` stays one word.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn is_ignored(word: &str) -> bool {
    static WORDS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| words(IGNORED).collect());
    WORDS.contains(word)
}

/// Reduces a lowercase `word` to the form that it shares with its relatives.
fn stem(word: &str) -> String {
    let mut stem = word.to_owned();
    for rules in STEMMING_STEPS {
        let rule = rules.iter().find(|(ending, replacement)| {
            stem.ends_with(ending)
                && stem.len() - ending.len() + replacement.len() >= STEM_CHARS_MIN
        });
        if let Some((ending, replacement)) = rule {
            stem.truncate(stem.len() - ending.len());
            stem.push_str(replacement);
        }
    }
    stem
}

/// Returns the rules for turning a query into terms, for `web/search.js`.
pub(super) fn rules_to_json() -> Value {
    json!({
        "ignored": words(IGNORED).collect::<Vec<_>>(),
        "stemmingSteps": STEMMING_STEPS,
        "stemCharsMin": STEM_CHARS_MIN,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_a_word_share_a_stem() {
        for forms in [
            "delete deletes deleted deleting deletion",
            "policy policies",
            "address addresses",
            "log logs logging",
            "register registers registration",
            "configure configuring configuration",
            "install installed installation",
            "recover recovery",
        ] {
            assert_eq!(query_terms(forms).len(), 1, "{forms}");
        }
    }

    #[test]
    fn common_words_count_only_if_there_are_no_others() {
        assert_eq!(query_terms("How do I drain it?"), ["drain"]);
        assert_eq!(query_terms("get"), ["get"]);
    }
}
