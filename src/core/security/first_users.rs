//! The file in which `kafka-storage format --add-scram` leaves users for a node's first start.
//!
//! After a version line, each line is `MECHANISM ITERATIONS SALT STORED_KEY SERVER_KEY NAME`, with
//! the last four in Base64. The file has no password.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};

/// The file's name, in the directory of the metadata store.
pub const FILE: &str = "ottla-first-users";
const VERSION: &str = "version 1";
/// The mechanisms of this version, and the length of their keys.
const MECHANISMS: [(&str, usize); 2] = [("SCRAM-SHA-256", 32), ("SCRAM-SHA-512", 64)];

/// What a server stores for a SCRAM user (RFC 5802). It has no `Debug`, because the keys are secret.
pub struct Credential {
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
    pub iterations: u32,
}

/// Credentials by user and mechanism.
pub type FirstUsers = BTreeMap<String, BTreeMap<&'static str, Credential>>;

/// Reads the users in `directory`. A missing file has none.
///
/// # Errors
/// If the file is unreadable or damaged.
pub fn read(directory: &Path) -> io::Result<FirstUsers> {
    match fs::read_to_string(directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(FirstUsers::new()),
        text => decode(&text?).ok_or_else(|| {
            let cause = "it is damaged; delete it, and run 'kafka-storage format' again";
            io::Error::new(io::ErrorKind::InvalidData, cause)
        }),
    }
}

/// Replaces the file atomically and durably. Only its owner can read it.
///
/// # Errors
/// If `directory` cannot be created or written.
pub fn write(directory: &Path, users: &FirstUsers) -> io::Result<()> {
    crate::base::data_dir::create_all(directory)?;
    let temporary = directory.join(format!("{FILE}.tmp"));
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(encode(users).as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, directory.join(FILE))?;
    File::open(directory)?.sync_all()
}

fn encode(users: &FirstUsers) -> String {
    let mut lines = vec![VERSION.to_owned()];
    for (name, credentials) in users {
        for (mechanism, Credential { salt, stored_key, server_key, iterations }) in credentials {
            let fields = [salt.as_slice(), stored_key, server_key, name.as_bytes()];
            let fields = fields.map(|field| BASE64.encode(field)).join(" ");
            lines.push(format!("{mechanism} {iterations} {fields}"));
        }
    }
    lines.join("\n") + "\n"
}

fn decode(text: &str) -> Option<FirstUsers> {
    let mut users = FirstUsers::new();
    let lines = text.strip_prefix(VERSION)?.strip_prefix('\n')?;
    for line in lines.split_inclusive('\n') {
        let fields: Vec<_> = line.strip_suffix('\n')?.split(' ').collect();
        let [mechanism, iterations, salt, stored_key, server_key, name] = fields[..] else {
            return None;
        };
        let (mechanism, key_bytes) = MECHANISMS.into_iter().find(|known| known.0 == mechanism)?;
        let bytes = |field: &str| BASE64.decode(field).ok();
        let key = |field: &str| bytes(field).filter(|key| key.len() == key_bytes);
        let credential = Credential {
            salt: bytes(salt)?,
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
            iterations: iterations.parse().ok()?,
        };
        users
            .entry(String::from_utf8(bytes(name)?).ok()?)
            .or_default()
            .insert(mechanism, credential);
    }
    Some(users)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str =
        include_str!("../../../tests/release/fixtures/metadata-version-6-first-users.txt");

    #[test]
    fn the_stored_format_is_stable_and_a_cut_line_is_damage() {
        let users = decode(FIXTURE).unwrap();
        let Credential { salt, stored_key, server_key, iterations } =
            &users["ann b"]["SCRAM-SHA-256"];
        assert_eq!((salt.as_slice(), *iterations), (b"salt".as_slice(), 4096));
        assert!(BASE64.encode(stored_key).starts_with("u+iL"));
        assert!(BASE64.encode(server_key).starts_with("elQh"));
        assert_eq!(encode(&users), FIXTURE);
        for end in (0..FIXTURE.len()).filter(|end| !FIXTURE[..*end].ends_with('\n')) {
            assert!(decode(&FIXTURE[..end]).is_none(), "{end}");
        }
    }
}
