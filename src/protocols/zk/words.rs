//! Four-letter words: ZooKeeper's plain-text admin commands on the client port.

use roost_core::access::Right;
use roost_core::types::AclId;

use super::ZkServer;
use super::admin::COMMANDS;
use super::report::NOT_SERVING;

/// A four-letter word that roost supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FourLetterWord(&'static str);

/// The words that are enabled by default. They are cheap, and reveal no client data.
pub const WORDS_DEFAULT: [FourLetterWord; 8] = [
    FourLetterWord("conf"),
    FourLetterWord("envi"),
    FourLetterWord("isro"),
    FourLetterWord("mntr"),
    FourLetterWord("ruok"),
    FourLetterWord("srvr"),
    FourLetterWord("stat"),
    FourLetterWord("wchs"),
];
/// The words that work even while the node has no leader.
const WORK_WITHOUT_LEADER: [&str; 5] = ["conf", "crst", "envi", "ruok", "srst"];

fn all_words() -> impl Iterator<Item = FourLetterWord> {
    let commands = COMMANDS.iter().filter(|(_, text, _)| text.is_some());
    commands
        .filter_map(|(names, ..)| names.iter().find(|name| name.len() == 4))
        .map(|word| FourLetterWord(word))
}

impl FourLetterWord {
    /// Returns the word that `bytes` spell, if any.
    pub(super) fn parse(bytes: &[u8]) -> Option<FourLetterWord> {
        all_words().find(|word| word.0.as_bytes() == bytes)
    }
}

/// Parses the configured list of words, in which `*` stands for all. Fails with a message that
/// names the unknown word.
pub fn parse_words(list: &[String]) -> Result<Vec<FourLetterWord>, String> {
    let mut words = Vec::new();
    for text in list {
        match FourLetterWord::parse(text.as_bytes()) {
            Some(word) => words.push(word),
            None if text == "*" => words.extend(all_words()),
            None => {
                let known = all_words().map(|word| word.0).collect::<Vec<_>>().join(", ");
                return Err(format!("unknown four-letter word {text:?}: use *, or any of {known}"));
            }
        }
    }
    Ok(words)
}

/// Runs `word` for a client with `authority`, and returns its output.
pub(super) fn run_word(server: &ZkServer, word: FourLetterWord, authority: &[AclId]) -> String {
    let name = word.0;
    if !server.section.words.contains(&word) {
        return format!("{name} is not executed because it is not in the whitelist.\n");
    }

    // A four-letter word carries no credentials, so it needs anonymous read access.
    if name != "ruok" && !server.node.local().may(&[], "/", Right::Read) {
        return format!("{name} is not executed because this cluster requires a login.\n");
    }

    // Check readiness rather than the last known leader, which may have lost its quorum.
    if !WORK_WITHOUT_LEADER.contains(&name) && server.node.check_ready().is_err() {
        return match name {
            "isro" => "null".to_owned(),
            _ => format!("{NOT_SERVING}\n"),
        };
    }

    let command = COMMANDS.iter().find(|(names, ..)| names.contains(&name));
    let handler = command.and_then(|(_, handler, _)| *handler);
    handler.map(|handler| handler(server, authority)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{FourLetterWord, parse_words};

    #[test]
    fn a_list_names_words_or_all_of_them() {
        let words = |list: &[&str]| {
            parse_words(&list.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(
            words(&["ruok", "mntr"]),
            Ok(vec![FourLetterWord("ruok"), FourLetterWord("mntr")])
        );
        assert_eq!(words(&["*"]).unwrap().len(), 16);
        assert!(words(&["ruok", "halt"]).unwrap_err().contains("halt"));
    }

    #[test]
    fn no_word_is_a_valid_frame_length() {
        for word in super::all_words() {
            let bytes: [u8; 4] = word.0.as_bytes().try_into().unwrap();
            assert!(u32::from_be_bytes(bytes) as usize > roost_core::limits::ZK_FRAME_BYTES_MAX);
        }
    }
}
