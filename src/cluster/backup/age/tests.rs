use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::{BACKUP_MAGIC, Decryptor, EncryptError, Encryptor, Identity, Recipient};

/// The plaintext size of every chunk except the last.
const CHUNK_BYTES: usize = 64 << 10;

/// An example key pair from the age specification.
const KEY: &str = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
const RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

/// A file that `age -r` 1.1.1 wrote for two recipients, the first of which is the key above.
/// `PAYLOAD` is the rest of the file, in base64.
const HEADER: &str = "\
age-encryption.org/v1\n\
-> X25519 yv6FW2hbkWEIqotNmhH3BXrQtEEYfLL4WAnr+7EJoxU\n\
Odh6P+CsRP5cxn4P7cS//pdIOJskuyyRjTB2Ezf7SY8\n\
-> X25519 ZyKhEtOGKDbkwXimV3nP/OrVxTaFxVTwg/r+++S4rww\n\
kRSbfR91tERxYwdJTus+qsXaWCgePf8XoGPqOWmNL9I\n\
--- EgkPsk3RLjEX4tENlaLe/L/dLqr64qN56zCf6+5WXps\n";
const PAYLOAD: &str = "g+3JXT005CQy5iSkxeobRAC+DASv2W5QBQ4Ra8aHTAz1hQrU8v4VjtbCAeWj6BugRQ==";

fn key() -> Identity {
    Identity::parse(KEY).unwrap()
}

fn encrypt(content: &[u8], chunk_size: usize, recipients: &[Recipient]) -> Vec<u8> {
    let mut encryptor = Encryptor::for_recipients(recipients).unwrap();
    let mut file: Vec<u8> =
        content.chunks(chunk_size).flat_map(|chunk| encryptor.push(chunk)).collect();
    file.extend(encryptor.finish());
    file
}

fn decrypt(file: &[u8], chunk_size: usize, identities: &[Identity]) -> Result<Vec<u8>, String> {
    let mut decryptor = Decryptor::new(identities.to_vec());
    let mut content = Vec::new();
    for chunk in file.chunks(chunk_size) {
        content.extend(decryptor.decrypt(chunk).map_err(|err| err.to_string())?);
    }
    content.extend(decryptor.decrypt_last().map_err(|err| err.to_string())?);
    Ok(content)
}

#[test]
fn keys_use_the_age_encoding_and_typos_are_detected() {
    assert_eq!(key().recipient().to_string(), RECIPIENT);
    assert_eq!(key().to_secret_text(), KEY);
    assert_eq!(Recipient::parse(RECIPIENT), Some(key().recipient()));

    let new = Identity::random();
    assert_eq!(Identity::parse(&new.to_secret_text()), Some(new.clone()));
    assert_eq!(Recipient::parse(&new.recipient().to_string()), Some(new.recipient()));

    for index in 0..RECIPIENT.len() {
        let (before, rest) = RECIPIENT.split_at(index);
        let other = if rest.starts_with('q') { 'p' } else { 'q' };
        assert_eq!(Recipient::parse(&format!("{before}{other}{}", &rest[1..])), None, "{index}");
        assert_eq!(Recipient::parse(&format!("{before}{}", &rest[1..])), None, "{index}");
    }

    for other in ["", "age1", "age", &RECIPIENT.to_uppercase(), KEY] {
        assert_eq!(Recipient::parse(other), None, "{other}");
    }
    for other in ["", RECIPIENT, &KEY.to_lowercase()] {
        assert!(Identity::parse(other).is_none(), "{other}");
    }
    assert!(!format!("{:?}", key()).contains("GFPYYS"), "the key must not appear in debug output");
}

#[test]
fn a_low_order_key_is_rejected() {
    for first_byte in [0, 1] {
        let mut point = [0; 32];
        point[0] = first_byte;
        let text = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("age"), &point);

        let result = Encryptor::for_recipients(&[Recipient::parse(&text.unwrap()).unwrap()]);
        assert!(matches!(result, Err(EncryptError::UnusableRecipient(_))));
    }
}

#[test]
fn decrypts_a_file_written_by_age() {
    let payload = BASE64_STANDARD.decode(PAYLOAD).unwrap();
    let file = [HEADER.as_bytes(), &payload].concat();
    assert_eq!(decrypt(&file, 50, &[key()]).unwrap(), b"made by age 1.1.1");
}

#[test]
fn every_recipient_can_decrypt_for_any_chunk_size() {
    let first = Identity::random();
    let second = Identity::random();
    let recipients = [first.recipient(), second.recipient()];
    let sizes = [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES];
    for size in sizes {
        let content: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
        let file = encrypt(&content, 40_000, &recipients);
        assert!(file.starts_with(BACKUP_MAGIC), "{size}");
        for (identity, chunk_size) in [(&first, 1_000), (&second, 70_000), (&second, file.len())] {
            let keys = [Identity::random(), identity.clone()];
            assert!(
                decrypt(&file, chunk_size, &keys).as_ref() == Ok(&content),
                "{size} {chunk_size}"
            );
        }
    }

    let file = encrypt(b"x", 1, &recipients);
    let message = decrypt(&file, 1, &[Identity::random()]).unwrap_err();
    assert!(message.contains("encrypted for other keys"), "{message}");
    let message = decrypt(&file, 1, &[]).unwrap_err();
    assert!(message.contains("--identity"), "{message}");
    assert!(
        Encryptor::for_recipients(&[first.recipient(); 1_001])
            .is_err_and(|err| err.to_string().contains("too many"))
    );
}

#[test]
fn truncation_corruption_and_reordering_are_detected() {
    let keys = [key()];
    let file = encrypt(b"content", 100, &[key().recipient()]);
    for offset in 0..file.len() {
        let message = decrypt(&file[..offset], file.len(), &keys).unwrap_err();
        assert!(message.contains("incomplete"), "{offset}: {message}");
        let mut damaged = file.clone();
        damaged[offset] ^= 1;
        assert!(decrypt(&damaged, file.len(), &keys).is_err(), "{offset}");
    }

    let long = encrypt(&vec![7; 3 * CHUNK_BYTES], CHUNK_BYTES, &[key().recipient()]);
    let chunk = CHUNK_BYTES + 16;
    let start = long.len() - 3 * chunk;
    let truncated = decrypt(&long[..start + 2 * chunk], chunk, &keys).unwrap_err();
    assert!(truncated.contains("is incomplete:"), "{truncated}");

    let swapped = [
        &long[..start],
        &long[start + chunk..start + 2 * chunk],
        &long[start..start + chunk],
        &long[start + 2 * chunk..],
    ];
    let message = decrypt(&swapped.concat(), chunk, &keys).unwrap_err();
    assert!(message.contains("damaged after byte 0"), "{message}");
    assert!(decrypt(&[&long[..], b"x"].concat(), chunk, &keys).is_err());
}

#[test]
fn unsupported_files_get_specific_errors() {
    let body = "3aKjozt9agh7jGmvOKvR4iax41Wl4zj95MKK4X9JuWc";
    let file = |version: &str, stanza: &str| {
        format!("age-encryption.org/{version}\n-> {stanza}\n{body}\n--- {body}\n{body}")
            .into_bytes()
    };
    for (file, expected) in [
        (file("v1", "scrypt ajMFur+EJLGaohv/dLRGnw 18"), "passphrase: decrypt it with `age -d"),
        (file("v1", "ssh-ed25519 Xyg06A abc"), "only age supports"),
        (file("v2", "X25519 a"), "format \"v2\""),
        (file("v1", "X25519"), "damaged header"),
        (b"age-encryption.org/v1\n\xff\n".to_vec(), "damaged header"),
        ([&b"age-encryption.org/v1\n-> "[..], &[b'x'; 2 << 20]].concat(), "damaged header"),
        (file("v1", &vec!["a"; 100_000].join("\n\n-> ")), "damaged header"),
        (b"something else".to_vec(), "not encrypted with age"),
    ] {
        let message = decrypt(&file, 1 << 20, &[key()]).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}
