use hyper::Method;
use serde_json::json;

use super::call::{Call, encode_path};
use super::error::{Error, Refusal};
use super::model::{
    AclOf, AclRule, Changed, Children, Create, Created, Done, Mode, MultiDone, MultiOp, Znode,
};
use super::request::Client;

/// How often a recursive delete starts over because of new znodes, before it fails.
const DELETE_PASSES_MAX: usize = 10;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOptions {
    /// Reflects all writes that completed before the call. Requires a quorum.
    #[default]
    Linearizable,
    /// Reads the node's local state, which must be at least as new as `min_zxid`.
    Sequential {
        /// The oldest acceptable zxid. 0 accepts any state.
        min_zxid: u64,
    },
    /// Reads the node's local state, even without a quorum.
    Stale,
}

impl ReadOptions {
    pub(super) fn apply(self, call: Call) -> Call {
        match self {
            ReadOptions::Linearizable => call,
            ReadOptions::Sequential { min_zxid } => {
                call.param("consistency", Some("sequential")).param("min_zxid", Some(min_zxid))
            }
            ReadOptions::Stale => call.param("consistency", Some("stale")),
        }
    }
}

/// Returns the URL path of a znode's data, children, ACL or lock. `resource` is `znodes`,
/// `children`, `acl` or `locks`.
pub(super) fn znode_url(resource: &str, path: &str) -> Result<String, Error> {
    // A node tolerates this in a URL. In a path such as `/$APP/config`, it means that a variable is
    // empty, so reject it as a node rejects any other empty element.
    if path.starts_with("//") {
        return Err(Error::Refused(Refusal {
            status: 400,
            code: "bad_arguments".to_owned(),
            message: format!("the path {path:?} has an empty element"),
            ..Refusal::default()
        }));
    }

    if path.starts_with('/') {
        Ok(format!("/v1/{resource}{}", encode_path(path)))
    } else {
        Err(Error::Invalid(format!("the path {path:?} does not start with a slash")))
    }
}

/// Returns the version that a write requires. As in ZooKeeper, -1 matches any version.
fn required(version: Option<i32>) -> Option<i32> {
    version.filter(|version| *version != -1)
}

impl Client {
    /// Returns a znode. Fails with `no_node` if it does not exist.
    pub async fn get(&self, path: &str, options: ReadOptions) -> Result<Znode, Error> {
        self.send(&options.apply(Call::read(znode_url("znodes", path)?))).await
    }

    /// Like [`get`](Client::get), but returns `None` if the znode does not exist.
    pub async fn exists(&self, path: &str, options: ReadOptions) -> Result<Option<Znode>, Error> {
        match self.get(path, options).await {
            Err(error) if error.is("no_node") => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// Returns all children of a znode, sorted by name. `values` and `stats` request their data and
    /// stats as well.
    ///
    /// The children are fetched in pages, which may reflect different states of the tree. Fails
    /// with `no_node` if the znode does not exist.
    pub async fn children(
        &self,
        path: &str,
        values: bool,
        stats: bool,
        options: ReadOptions,
    ) -> Result<Children, Error> {
        let url = znode_url("children", path)?;
        let fetch_page = async |after: Option<String>| {
            let call = Call::read(&url).param("values", values.then_some(true));
            let call = call.param("stats", stats.then_some(true)).param("after", after);
            self.send::<Children>(&options.apply(call)).await
        };

        let mut all = fetch_page(None).await?;
        while let Some(after) = all.next.take() {
            let page = fetch_page(Some(after)).await?;
            all.children.extend(page.children);
            all = Children { children: all.children, ..page };
        }
        Ok(all)
    }

    /// Creates a znode and returns its actual path. [`Mode::Ephemeral`] requires a client created
    /// with [`with_session`](Client::with_session).
    ///
    /// Fails with `node_exists`, `no_children_for_ephemerals` or `session_expired`, or with
    /// `no_node` if the parent is missing.
    pub async fn create(&self, create: &Create) -> Result<Created, Error> {
        let acl: Vec<String> = create.acl.iter().map(AclRule::to_string).collect();
        let call = Call::write(Method::POST, znode_url("znodes", &create.path)?)
            .param("mode", (create.mode != Mode::Persistent).then(|| create.mode.name()))
            .param("sequential", create.sequential.then_some(true))
            .param("ttl_ms", create.ttl_ms)
            .param("parents", create.parents.then_some(true))
            .param("acl", (!acl.is_empty()).then(|| acl.join(",")));
        self.send(&Call { body: create.data.clone().into(), ..call }).await
    }

    /// Sets a znode's data. If `version` is set, it must match the current version. Fails with
    /// `no_node` or `bad_version`.
    pub async fn set(
        &self,
        path: &str,
        data: Vec<u8>,
        version: Option<i32>,
    ) -> Result<Changed, Error> {
        let call = Call::write(Method::PUT, znode_url("znodes", path)?).if_match(required(version));
        self.send(&Call { body: data.into(), ..call }).await
    }

    /// Returns a znode's ACL. Fails with `no_node` or `no_auth`.
    pub async fn acl(&self, path: &str, options: ReadOptions) -> Result<AclOf, Error> {
        self.send(&options.apply(Call::read(znode_url("acl", path)?))).await
    }

    /// Replaces a znode's ACL. If `aversion` is set, it must match the current ACL version. Fails
    /// with `no_node`, `no_auth`, `invalid_acl` or `bad_version`.
    pub async fn set_acl(
        &self,
        path: &str,
        acl: &[AclRule],
        aversion: Option<i32>,
    ) -> Result<Changed, Error> {
        let call = Call::write(Method::PUT, znode_url("acl", path)?);
        self.send(&call.json(&json!({ "acl": acl, "aversion": required(aversion) }))).await
    }

    /// Deletes a znode that has no children. If `version` is set, it must match the current
    /// version. Fails with `no_node`, `not_empty` or `bad_version`.
    pub async fn delete(&self, path: &str, version: Option<i32>) -> Result<Done, Error> {
        self.send(
            &Call::write(Method::DELETE, znode_url("znodes", path)?).if_match(required(version)),
        )
        .await
    }

    /// Like [`delete`](Client::delete), but also deletes the znode's descendants. This is not
    /// atomic, and the timeout applies to each znode. `version` is checked before anything is
    /// deleted. Fails with `not_empty` if other clients keep creating znodes.
    pub async fn delete_recursive(&self, path: &str, version: Option<i32>) -> Result<(), Error> {
        if path == "/" {
            return Err(Error::Invalid("the root cannot be deleted".to_owned()));
        }

        let mut passes = 0;
        loop {
            match self.delete(path, version).await {
                Err(error) if error.is("not_empty") && passes < DELETE_PASSES_MAX => passes += 1,
                // A container disappears after its last child.
                Err(error) if error.is("no_node") && passes > 0 => return Ok(()),
                outcome => return outcome.map(drop),
            }

            for descendant in self.descendants(path).await?.into_iter().rev() {
                if let Err(error) = self.delete(&descendant, None).await
                    && !(error.is("no_node") || error.is("not_empty"))
                {
                    return Err(error);
                }
            }
        }
    }

    /// Returns the paths below `root`, with parents before their children.
    async fn descendants(&self, root: &str) -> Result<Vec<String>, Error> {
        let mut paths = Vec::new();
        let mut parents = vec![root.trim_end_matches('/').to_owned()];
        while let Some(parent) = parents.pop() {
            let listed = match self.children(&parent, false, true, ReadOptions::Linearizable).await
            {
                Err(error) if error.is("no_node") => continue,
                outcome => outcome?,
            };

            for child in listed.children {
                let path = format!("{parent}/{}", child.name);
                if child.stat.is_none_or(|stat| stat.num_children > 0) {
                    parents.push(path.clone());
                }
                paths.push(path);
            }
        }
        Ok(paths)
    }

    /// Executes `ops` atomically. Fails with the error of the first op that fails, including its
    /// `multi_index`.
    pub async fn multi(&self, ops: &[MultiOp]) -> Result<MultiDone, Error> {
        let mut ops = ops.to_vec();
        for op in &mut ops {
            if let MultiOp::Set { version, .. }
            | MultiOp::Delete { version, .. }
            | MultiOp::Check { version, .. } = op
            {
                *version = required(*version);
            }
        }
        self.send(&Call::write(Method::POST, "/v1/multi").json(&json!({ "ops": ops }))).await
    }
}
