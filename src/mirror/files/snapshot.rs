//! Reads `snapshot.<zxid>` files. For the format, see `FileSnap`, `SerializeUtils` and `DataTree`
//! in ZooKeeper.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use roost_core::types::{Acl, AclId, Data, Perms};

use super::contents::{Contents, Stored};
use super::stream::{Stream, damaged};

pub(super) const MAGIC: &[u8; 4] = b"ZKSN";
/// The id of the ACL that is open to everyone, which snapshots never store.
const OPEN: u64 = u64::MAX;
/// The path that marks the end of the tree, and again the end of the file.
const END: &str = "/";

pub(super) fn read(path: &Path) -> Result<Contents, String> {
    read_stream(path).map_err(|err| {
        let reason = match err.kind() {
            io::ErrorKind::UnexpectedEof => "it is incomplete".to_owned(),
            _ => err.to_string(),
        };
        format!("{}: {reason}", path.display())
    })
}

fn read_stream(path: &Path) -> io::Result<Contents> {
    let mut stream = Stream::open_as(path, MAGIC, "snapshot")?;

    for _ in 0..stream.int()? {
        // Skip the id and timeout of each session.
        stream.long()?;
        stream.int()?;
    }

    let acls = read_acls(&mut stream)?;
    let mut contents = Contents::default();
    loop {
        let path = stream.text()?;
        if path == END {
            break;
        }

        let data = stream.buffer()?.map(|data| Data::new(&data));
        let acl_id = stream.long()?;
        let acl = acls.get(&acl_id).cloned();
        let lacks_acl = acl.is_none() && acl_id != OPEN;

        for _ in 0..4 {
            // Skip `czxid`, `mzxid`, `ctime` and `mtime`.
            stream.long()?;
        }
        stream.int()?; // version
        let created = stream.int()?;
        stream.int()?; // aversion
        let owner = stream.long()?;
        stream.long()?; // pzxid

        let acl = acl.unwrap_or_default();
        contents
            .insert(&path, Stored { data, acl, lacks_acl, owner, created, ..Stored::default() });
    }

    let expected = stream.checksum();
    if stream.long()? != expected {
        return Err(damaged("its checksum is wrong, so it is damaged"));
    }
    Ok(contents)
}

/// Reads the ACL table, which znodes refer to by id. ZooKeeper writes it before the znodes, so ACLs
/// created during the snapshot are only in the log.
fn read_acls(stream: &mut Stream) -> io::Result<HashMap<u64, Arc<[Acl]>>> {
    let mut acls = HashMap::new();
    for _ in 0..stream.int()? {
        let acl_id = stream.long()?;
        let mut acl = Vec::new();
        for _ in 0..stream.int()? {
            let perms = Perms(stream.int()?.cast_unsigned());
            acl.push(Acl { perms, id: AclId { scheme: stream.text()?, id: stream.text()? } });
        }
        acls.insert(acl_id, acl.into());
    }
    Ok(acls)
}
