//! Operators' remarks on incidents and services: acknowledging or resolving an incident, and
//! retiring a service.

use serde::Deserialize;
use utoipa::ToSchema;

use roost_core::access::Right;
use roost_core::api::Done;
use roost_core::identity::client_display_name;
use roost_core::system::{IncidentRecord, Remark};
use roost_core::tree::Tree;
use roost_core::types::{Code, CreateMode, Data, Op, ZnodePath};

use crate::http::long_reads::run_blocking;
use crate::http::{BodyRequest, Caller, HttpResult, HttpServer, ServiceError, answer};
use crate::services::incidents::{self, Fleet, Incident, ServiceCondition};
use crate::services::write;

/// The TTL of a remark in ms. It is longer than lost instances are remembered.
const REMARK_TTL_MS: u64 = 25 * 3_600_000;

impl HttpServer {
    /// Runs `inspect` on a blocking thread, with the latest state of all services that `caller` may
    /// see.
    pub(crate) async fn with_fleet<T: Send + 'static>(
        &self,
        caller: &Caller,
        inspect: impl FnOnce(&Fleet<'_>) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let view = self.latest().await?;
        let server = self.clone();
        let authority = caller.authority.clone();
        let work = move || {
            inspect(&Fleet::new(server.node(), &view.tree, &authority, &server.0.overviews))
        };
        run_blocking(self.node(), caller.client_network(), 0, work).await
    }

    /// Returns the ongoing incident with `id`. Fails if there is none.
    pub(crate) async fn find_incident(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Incident, ServiceError> {
        let wanted = id.to_owned();
        let find = move |fleet: &Fleet<'_>| {
            fleet.incidents().into_iter().find(|incident| incident.id == wanted)
        };
        self.with_fleet(caller, find).await?.ok_or_else(|| {
            let message = format!(
                "incident {id} does not exist or is resolved: `roost incidents` lists the \
                     ongoing incidents"
            );
            ServiceError::with_message(Code::NoNode, message)
        })
    }

    /// Returns the record of the open incident `id`, if this node lacks its history.
    async fn find_unknown_incident(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Option<IncidentRecord>, ServiceError> {
        self.node().monitoring().wait_for_histories().await;
        let view = self.latest().await?;
        let server = self.clone();
        let id = id.to_owned();
        let find = move || {
            incidents::unknown_incidents(server.node(), &view.tree, &server.0.overviews).remove(&id)
        };
        run_blocking(self.node(), caller.client_network(), 0, find).await
    }

    /// Resolves the open incident `id`, which is only possible if this node lacks its history.
    async fn resolve_incident(&self, caller: Caller, id: &str) -> HttpResult {
        // Nobody knows which instances the incident is about.
        self.node().access().permit_at(caller.session, &caller.authority, "/", Right::Steer)?;

        let Some(record) = self.find_unknown_incident(&caller, id).await? else {
            self.find_incident(&caller, id).await?;
            return Err(ServiceError::bad_arguments(format!(
                "incident {id} is still ongoing, and is resolved automatically when its services \
                 recover. If they were decommissioned, run `roost incidents retire SERVICE`"
            )));
        };

        let path = IncidentRecord::path(id)?;
        let data = Data::new(&incidents::resolved_by_operator(record).to_data());
        let plan = |tree: &Tree| Ok(tree.put_ops(&path, data.clone()));
        answer::done(write::change(self.node(), &caller.on_behalf(), plan).await?)
    }

    /// Returns the paths of the former instances of a service that has none left. Fails if the
    /// service still has instances, or has not lost any.
    async fn lost_instances(
        &self,
        caller: &Caller,
        namespace: &str,
        name: &str,
    ) -> Result<Vec<ZnodePath>, ServiceError> {
        let wanted = (namespace.to_owned(), name.to_owned());
        let find = move |fleet: &Fleet<'_>| {
            let is_wanted = |service: &ServiceCondition<'_>| {
                (&*service.namespace, &*service.name) == (&*wanted.0, &*wanted.1)
            };
            let index = fleet.services.iter().position(is_wanted)?;
            Some((
                fleet.services[index].providers,
                fleet.problem_paths(index).cloned().collect::<Vec<_>>(),
            ))
        };

        match self.with_fleet(caller, find).await? {
            Some((0, lost)) if !lost.is_empty() => Ok(lost),
            Some((providers @ 1.., _)) => Err(ServiceError::bad_arguments(format!(
                "{name} still has {providers} registered instances: remove them with `roost \
                     deregister` or, if they have stopped sending heartbeats, with `roost \
                     protection confirm`"
            ))),
            _ => Err(ServiceError::with_message(
                Code::NoNode,
                format!("{name} is not a service that has lost its instances"),
            )),
        }
    }
}

/// A remark on an incident or a service. Set exactly one of `incident` and `service`.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct NewRemark {
    /// The ID of an incident to acknowledge, which tells others that you are handling it.
    incident: Option<String>,
    /// The name of a decommissioned service to retire. It must have no instances. It is not
    /// reported as a problem again until an instance registers.
    service: Option<String>,
    /// The service's namespace. Default: the default namespace.
    #[serde(default)]
    namespace: String,
    /// A note for other operators.
    reason: String,
    /// Withdraw the acknowledgement or retirement.
    #[serde(default)]
    undo: bool,
    /// Resolve the incident instead of acknowledging it. This is only possible if the node lacks
    /// the incident's history, as after a restore, and requires the `steer` permission on `/`.
    #[serde(default)]
    resolve: bool,
}

/// Acknowledges or resolves an incident, or retires a service. Requires the `steer` permission on
/// one of the affected instances.
#[utoipa::path(post, path = "/v1/incidents", tag = "services", request_body = NewRemark,
    responses((status = 200, description = "The change was recorded", body = Done)))]
pub(crate) async fn remark(
    BodyRequest { server, caller, body }: BodyRequest<NewRemark>,
) -> HttpResult {
    let NewRemark { incident, service, namespace, reason, undo, resolve } = body;
    if reason.trim().is_empty() {
        return Err(ServiceError::bad_arguments("reason is empty: add a note for other operators"));
    }

    let caller = caller.with_reason(Some(&reason))?.with_response(&Done { zxid: 0 });
    let node = server.node();
    node.access().permit_anywhere(&caller.authority, Right::Steer)?;

    if resolve {
        let (Some(id), None, false) = (&incident, &service, undo) else {
            let message = "resolve requires incident, and cannot be combined with service or undo";
            return Err(ServiceError::bad_arguments(message));
        };
        return server.resolve_incident(caller, id).await;
    }

    let record_path = match (&incident, &service) {
        (Some(id), None) => Remark::incident_path(id)?,
        (None, Some(name)) => Remark::service_path(&namespace, name)?,
        _ => return Err(ServiceError::bad_arguments("specify exactly one of incident or service")),
    };

    // The remark is tied to an affected instance that the caller may steer.
    let tree = server.latest().await?.tree;
    let authority = &caller.authority;
    let instances = match (incident, service) {
        // Undoing requires the permission on the instance that the existing remark is tied to.
        _ if undo => {
            let existing =
                tree.get(record_path.as_str()).and_then(|znode| Remark::read(znode.data()?));
            let existing = existing.ok_or_else(|| {
                ServiceError::with_message(
                    Code::NoNode,
                    "nothing to undo: there is no such acknowledgement or retirement",
                )
            })?;
            vec![ZnodePath::parse(&existing.at)?]
        }
        (Some(id), _) => match server.find_unknown_incident(&caller, &id).await? {
            Some(_) => Vec::new(),
            None => server.find_incident(&caller, &id).await?.instances,
        },
        (_, name) => server.lost_instances(&caller, &namespace, &name.unwrap_or_default()).await?,
    };

    // Anyone may read the remark, and the name of an instance can be private. So prefer `LIST/*`,
    // which every grant for all instances of the list covers.
    let whole_list = |path: &ZnodePath| path.parent()?.child("*").ok();
    let lists: Vec<ZnodePath> = instances.iter().filter_map(whole_list).collect();
    let may_steer = |path: &&ZnodePath| tree.may(authority, path.as_str(), Right::Steer);

    // If the caller may steer none of the instances, pick any list, so that the check below rejects
    // the request.
    let steerable = lists.iter().chain(&instances).find(may_steer);
    let instance = steerable.or(lists.first()).map_or("/", ZnodePath::as_str);
    node.access().permit_at(caller.session, authority, instance, Right::Steer)?;

    let remark = Remark { at: instance.to_owned(), set_by: client_display_name(authority), reason };
    let plan = |tree: &Tree| {
        if undo {
            return Ok(vec![Op::Delete { path: record_path.clone(), version: None }]);
        }
        let data = Data::new(&remark.to_data());
        Ok(tree.replace_ops(&record_path, data, CreateMode::Ttl(REMARK_TTL_MS)))
    };
    // `steer` does not allow writing system znodes, so write on the caller's behalf.
    answer::done(write::change(node, &caller.on_behalf(), plan).await?)
}
