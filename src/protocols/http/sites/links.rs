//! Creates and removes links.
//!
//! 1. The inviting site stores a secret, and returns it in a token together with its own addresses.
//! 2. The invited site asks it whether the link would work (`trial.rs`). Then it stores the link,
//!    with a new secret for each direction.
//! 3. Its leader sends both secrets to the inviting site, which exchanges the invitation for a link
//!    of its own. The leader repeats this until it succeeds, so the step is idempotent.

use std::collections::BTreeSet;

use axum::Extension;
use serde_json::{Map, Value};

use roost_cluster::node::new_secret;
use roost_core::api::{
    AcceptInvitation, InviteSite, LinkSite, LinkState, SiteAddress, SiteChanged, SiteInvited,
};
use roost_core::identity::Peer;
use roost_core::limits::{INVITATION_TTL_MS, SITE_LINKS_MAX, SITE_SILENCE_MS_MAX};
use roost_core::policy::check_site_name;
use roost_core::sites::{self, Invitation, LinkSecrets, SiteLink, SiteRebuild};
use roost_core::system::copy_site;
use roost_core::tree::Tree;
use roost_core::types::{Code, CreateMode, Data, Feature, Op, parse_address};

use super::evacuations::end_evacuation_ops;
use super::trial::{self, LinkTrial};
use super::{own_cluster_id, unknown};
use crate::http::{
    BodyRequest, HttpResult, HttpServer, PathParam, QueryRequest, RemoveParams, ServiceError,
    answer, retries,
};
use crate::services::change;

/// Invites another site to link with this one. The token is valid once, for an hour.
#[utoipa::path(post, path = "/v1/sites/invitations", tag = "sites", request_body = InviteSite,
    params(("Idempotency-Key" = Option<String>, Header, description = "Ignored: every request replaces the previous invitation")),
    responses((status = 200, description = "The invitation", body = SiteInvited)))]
pub(crate) async fn invite_site(
    BodyRequest { server, caller, body }: BodyRequest<InviteSite>,
) -> HttpResult {
    let node = server.node();
    check_site_name(&body.site)?;
    require_feature(&server).await?;

    let tree = server.latest().await?.tree;
    let own_name = body.own_name.as_deref().or(sites::own_name(&tree)).ok_or_else(|| {
        ServiceError::bad_arguments("this site has no name yet: choose one with `as` (--as NAME)")
    })?;
    let invitation = Invitation {
        host: own_address(&server, own_name, &body.via)?,
        guest: body.site.clone(),
        secret: new_secret(),
        expires_at_ms: node.wall_ms() + INVITATION_TTL_MS,
    };

    let path = sites::invitation_path(&body.site)?;
    let plan = |tree: &Tree| {
        check_names(tree, own_name, &body.site)?;
        let secret = Data::new(invitation.secret.as_bytes());
        let invite = tree.replace_ops(&path, secret, CreateMode::Ttl(INVITATION_TTL_MS));
        Ok(merge([sites::own_name_ops(tree, own_name), invite]))
    };

    // Ignore the idempotency key, because the secret of every token must have been stored.
    let zxid = change(node, &caller.for_next_request().on_behalf(), plan).await?;
    let token = invitation.to_token();
    answer::ok(zxid, &SiteInvited { token, expires_at_ms: invitation.expires_at_ms, zxid: zxid.0 })
}

/// Links this site with the one that issued an invitation, in both directions. The link is
/// `connecting` until the other site has responded. An existing link to that site is replaced,
/// but only if the sites can reach each other with the new one.
#[utoipa::path(post, path = "/v1/sites/links", tag = "sites", request_body = LinkSite,
    responses((status = 200, description = "The link was stored", body = SiteChanged)))]
pub(crate) async fn link_site(
    BodyRequest { server, caller, body }: BodyRequest<LinkSite>,
) -> HttpResult {
    let node = server.node();
    let Some(Invitation { host, guest, secret, expires_at_ms }) =
        Invitation::from_token(&body.token)
    else {
        let message = "token is not an invitation, or is incomplete: create one in the other site \
                       with `roost site invite`";
        return Err(ServiceError::bad_arguments(message));
    };
    require_feature(&server).await?;

    // Using a token again must not replace a working link with one that the other site refuses.
    let tree = server.latest().await?.tree;
    let site = host.name.clone();
    let is_used = |tree: &Tree| {
        let accepted = sites::link_secrets(tree, &host.name).and_then(|secrets| secrets.acceptance);
        accepted.is_some_and(|accepted| accepted.secret == secret)
    };
    if is_used(&tree) {
        return retries::stored(tree.zxid(), &SiteChanged { site, zxid: tree.zxid().0 });
    }
    if expires_at_ms < node.wall_ms() {
        let message =
            format!("the invitation has expired: run `roost site invite` in {site} again");
        return Err(ServiceError::bad_arguments(message));
    }

    let own = own_address(&server, &guest, &body.via)?;
    if own.cluster_id == host.cluster_id {
        let message = format!("this cluster issued the invitation: use it in the site {guest}");
        return Err(ServiceError::bad_arguments(message));
    }

    let acceptance = AcceptInvitation {
        secret: secret.clone(),
        site: own,
        guest_secret: new_secret(),
        host_secret: new_secret(),
    };
    check_names(&tree, &guest, &site)?;
    trial::ask_host(&server, &host, &acceptance, sites::link(&tree, &site).is_some()).await?;

    let secrets = LinkSecrets {
        cluster_id: acceptance.site.cluster_id.clone(),
        inbound: acceptance.host_secret.clone(),
        outbound: acceptance.guest_secret.clone(),
        acceptance: Some(acceptance),
    };

    // A retry of this request may have stored the link during the trial.
    let plan = |tree: &Tree| {
        if is_used(tree) {
            Ok(Vec::new())
        } else {
            link_ops(&server, tree, &guest, &host, &secrets)
        }
    };
    let caller = caller.with_response(&SiteChanged { site: site.clone(), zxid: 0 });
    let zxid = change(node, &caller.on_behalf(), plan).await?;
    answer::ok(zxid, &SiteChanged { site, zxid: zxid.0 })
}

/// Exchanges an invitation for a link. The invited site's leader sends this request, and the
/// invitation's secret authenticates it.
#[utoipa::path(post, path = "/v1/sites/acceptances", tag = "sites", request_body = AcceptInvitation,
    responses((status = 200, description = "The link was stored", body = SiteChanged)))]
pub(crate) async fn accept_invitation(
    peer: Option<Extension<Peer>>,
    BodyRequest { server, mut caller, mut body }: BodyRequest<Map<String, Value>>,
) -> HttpResult {
    // This route authenticates nobody, but the audit log should say where the request came from.
    if let Some(Extension(peer)) = peer {
        caller.authority.extend(peer.identities());
    }

    // The other site may run a newer version, so unknown fields are ignored.
    let invalid = |err| ServiceError::bad_request(format!("invalid body: {err}"));
    let trial: Option<LinkTrial> =
        serde_json::from_value(body.remove("trial").unwrap_or_default()).map_err(invalid)?;
    let mut request: AcceptInvitation =
        serde_json::from_value(Value::Object(body)).map_err(invalid)?;
    if let Some(trial) = &trial {
        request.site.urls.clone_from(&trial.urls);
    }

    let site = request.site.name.clone();
    check_site_name(&site)?;

    // The response to an earlier attempt may have been lost.
    let tree = server.latest().await?.tree;
    let is_repeated =
        |known: LinkSecrets| sites::is_same_secret(known.inbound.as_bytes(), &request.guest_secret);
    if sites::link_secrets(&tree, &site).is_some_and(is_repeated) {
        return answer::ok(tree.zxid(), &SiteChanged { site, zxid: tree.zxid().0 });
    }

    let secrets = LinkSecrets {
        cluster_id: own_cluster_id(server.node())?,
        inbound: request.guest_secret.clone(),
        outbound: request.host_secret.clone(),
        acceptance: None,
    };
    let path = sites::invitation_path(&site)?;
    let plan = |tree: &Tree| {
        let secret = tree.get(path.as_str()).and_then(|znode| znode.bytes());
        let is_invited =
            secret.is_some_and(|secret| sites::is_same_secret(secret, &request.secret));
        let Some(own_name) = sites::own_name(tree).filter(|_| is_invited) else {
            let message = "the invitation has expired, was already used or was replaced: create a \
                           new one with `roost site invite`";
            return Err(ServiceError::with_message(Code::AuthFailed, message));
        };

        let mut ops = link_ops(&server, tree, own_name, &request.site, &secrets)?;
        ops.push(Op::Delete { path: path.clone(), version: None });
        Ok(ops)
    };

    if let Some(trial) = trial {
        plan(&tree)?;
        trial.run(&server, &tree, &request.site).await?;
        return answer::ok(tree.zxid(), &SiteChanged { site, zxid: tree.zxid().0 });
    }

    let zxid = change(server.node(), &caller.on_behalf(), plan).await?;
    answer::ok(zxid, &SiteChanged { site, zxid: zxid.0 })
}

/// Removes the link to a site. Its credential stops working at once, and its copies and failover
/// instances are deleted in the background. The other site keeps its copies until it unlinks too.
#[utoipa::path(delete, path = "/v1/sites/links/{site}", tag = "sites",
    params(("site" = String, Path, description = "The name of the linked site"), RemoveParams),
    responses((status = 200, description = "The link is being removed", body = SiteChanged)))]
pub(crate) async fn unlink_site(
    PathParam(site): PathParam<String>,
    QueryRequest { server, caller, params }: QueryRequest<RemoveParams>,
) -> HttpResult {
    let caller = caller.with_reason(params.reason.as_deref())?;
    server.latest().await?;

    let plan = |tree: &Tree| {
        let link = sites::link(tree, &site).ok_or_else(|| unknown(&site))?;
        let link = SiteLink { state: LinkState::Unlinking, ..link };
        let mut ops = sites::put_record_ops(tree, &sites::link_path(&site)?, &link);
        ops.extend(end_evacuation_ops(tree, &site));

        // Without any link, this site's own evacuation has no effect, and would be forgotten until
        // the next link revives it.
        let is_last = sites::links(tree)
            .all(|link| link.address.name == site || link.state == LinkState::Unlinking);
        if let Some(own_name) = sites::own_name(tree).filter(|_| is_last) {
            ops.extend(end_evacuation_ops(tree, own_name));
        }

        let path = sites::secrets_path(&site)?;
        if tree.get(path.as_str()).is_some() {
            ops.push(Op::Delete { path, version: None });
        }
        Ok(ops)
    };

    let zxid = change(server.node(), &caller.on_behalf(), plan).await?;
    answer::ok(zxid, &SiteChanged { site, zxid: zxid.0 })
}

/// Returns the ops that store a link to the site at `address`, and name this site `own_name`.
fn link_ops(
    server: &HttpServer,
    tree: &Tree,
    own_name: &str,
    address: &SiteAddress,
    secrets: &LinkSecrets,
) -> Result<Vec<Op>, ServiceError> {
    let site = &address.name;
    check_names(tree, own_name, site)?;
    if address.urls.is_empty() {
        return Err(ServiceError::bad_arguments(format!("the site {site} has no addresses")));
    }

    // The leader would go on deleting copies that the new link takes to be current.
    let replaced = sites::link(tree, site).unwrap_or_default();
    if replaced.state == LinkState::Unlinking {
        let message = format!("the copies from {site} are still being deleted: try again shortly");
        return Err(ServiceError::not_ready(message));
    }

    // The copies of a replaced link stay, and so does their age. A working link does not record its
    // last contact, so assume the longest silence that it tolerates.
    let last_contact_ms = match replaced.state {
        LinkState::Linked => Some(server.node().wall_ms().saturating_sub(SITE_SILENCE_MS_MAX)),
        _ => replaced.last_contact_ms,
    };

    let cluster_ms = server.node().cluster_ms();
    let is_rebuilt = last_contact_ms.is_some() && replaced.address.cluster_id != address.cluster_id;
    let rebuild = is_rebuilt.then_some(SiteRebuild { zxid: tree.zxid().0, cluster_ms });
    let link = SiteLink {
        address: address.clone(),
        state: LinkState::Connecting,
        since_cluster_ms: cluster_ms,
        last_contact_ms,
        is_one_way: tree.has(Feature::LinkUpkeep),
        connect_error: None,
        rebuild: rebuild.or(replaced.rebuild),
        ..replaced
    };

    Ok(merge([
        sites::own_name_ops(tree, own_name),
        sites::put_record_ops(tree, &sites::link_path(site)?, &link),
        sites::put_record_ops(tree, &sites::secrets_path(site)?, secrets),
    ]))
}

/// Checks that this site can be called `own_name` and have a link to `other`.
fn check_names(tree: &Tree, own_name: &str, other: &str) -> Result<(), ServiceError> {
    check_site_name(own_name)?;
    check_site_name(other)?;

    let links = sites::links(tree).count();
    let current_name = sites::own_name(tree).filter(|name| links > 0 && *name != own_name);
    let mut namespaces = tree.get("/ns").into_iter().flat_map(|root| root.children());
    let taken = namespaces
        .find(|path| copy_site(path.as_str()) == Some(other) && !tree.is_copy(path.as_str()));

    let message = if own_name == other {
        format!("both sites are called {other}: each needs its own name")
    } else if let Some(name) = current_name {
        format!("this site is called {name}, not {own_name}, and cannot be renamed while linked")
    } else if links >= SITE_LINKS_MAX && sites::link(tree, other).is_none() {
        format!("this site already has {SITE_LINKS_MAX} links, which is the limit")
    } else if let Some(path) = taken {
        format!("{path} is needed for the copies from {other}: delete it, or choose another name")
    } else {
        return Ok(());
    };
    Err(ServiceError::bad_arguments(message))
}

/// Returns how other sites reach this one: at the addresses in `via`, or else at those of the
/// members.
pub(super) fn own_address(
    server: &HttpServer,
    name: &str,
    via: &[String],
) -> Result<SiteAddress, ServiceError> {
    let tls = &server.0.extras.site_tls;
    let mut addresses = via.to_vec();
    if addresses.is_empty() {
        let members = server.node().cluster().local_status().members;
        addresses.extend(members.into_iter().map(|status| status.member.http_addr));
    }

    let mut urls = Vec::new();
    for address in &addresses {
        let default_scheme = if tls.is_enabled { "https" } else { "http" };
        let (scheme, rest) = address.split_once("://").unwrap_or((default_scheme, address));
        let has_port = matches!(parse_address(rest), Some((_, Some(_))));
        if !["http", "https"].contains(&scheme) || !has_port {
            let message = format!("via has {address:?}: expected HOST:PORT or https://HOST:PORT");
            return Err(ServiceError::bad_arguments(message));
        }
        urls.push(format!("{scheme}://{rest}"));
    }

    let ca = tls.ca.as_ref().filter(|_| tls.is_enabled).map(|path| {
        let text =
            roost_cluster::blocking::in_place(|| roost_net::text::read(path)).map_err(|err| {
                ServiceError::not_ready(format!("cannot read {}: {err}", path.display()))
            })?;
        Ok::<String, ServiceError>(certificates_in(&text))
    });

    let cluster_id = own_cluster_id(server.node())?;
    Ok(SiteAddress { name: name.to_owned(), cluster_id, urls, ca: ca.transpose()? })
}

/// Returns only the certificates in a PEM file, which may also contain a private key.
fn certificates_in(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";

    let bodies = pem.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")).collect()
}

async fn require_feature(server: &HttpServer) -> Result<(), ServiceError> {
    if server.node().cluster().wait_for_feature(Feature::Sites).await {
        return Ok(());
    }

    let message = "sites cannot be linked until all nodes run roost 0.6.0 or later";
    Err(ServiceError::not_ready(message.to_owned()))
}

/// Concatenates groups of ops, each of which creates its own missing parents.
fn merge<const N: usize>(groups: [Vec<Op>; N]) -> Vec<Op> {
    let mut created = BTreeSet::new();
    let mut ops: Vec<Op> = groups.into_iter().flatten().collect();

    ops.retain(|op| match op {
        Op::Create { parent, name, .. } => created.insert((parent.clone(), name.clone())),
        _ => true,
    });
    ops
}
