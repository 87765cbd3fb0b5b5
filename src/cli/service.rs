//! `roost service`: inspects services, and registers and deregisters instances.

use std::net::IpAddr;

use clap::ArgGroup;
use serde_json::Value;

use roost_client::client::model::Registration;
use roost_client::client::{Client, Error};
use roost_client::sdk::ServiceProvider;

use super::args::{RegisterArgs, ServiceCommand};
use super::output::{CliError, service_table};
use super::own_host::OwnHost;
use super::parse;
use super::{Context, confirm, explain, fleet};

/// The namespace of a service.
#[derive(Debug, clap::Args)]
pub struct NamespaceArgs {
    /// Namespace of the service. Defaults to the default namespace.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub namespace: String,
}

/// Options that describe an instance.
#[derive(Clone, Debug, clap::Args)]
#[command(group = ArgGroup::new("place").required(true).args(["addr", "port"]))]
pub struct InstanceArgs {
    /// Address at which consumers reach the instance.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse::host_port)]
    pub addr: Option<(String, u16)>,
    /// Port at which consumers reach the instance. The host is the local address that this machine
    /// uses to reach the cluster.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Id of the instance. Defaults to HOST:PORT.
    #[arg(long)]
    pub id: Option<String>,
    /// Metadata for consumers. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    pub meta: Vec<(String, String)>,
    /// Share of traffic relative to the other instances, or 0 for none. Defaults to 100.
    #[arg(long)]
    pub weight: Option<u32>,
}

impl InstanceArgs {
    /// Returns the registration. With `--port`, its host is `own_ip`, or empty while that is
    /// unknown.
    pub(super) fn registration(&self, own_ip: Option<IpAddr>) -> Registration {
        let own_host = own_ip.map(|ip| ip.to_string()).unwrap_or_default();
        let (host, port) = self.addr.clone().unwrap_or((own_host, self.port.unwrap_or_default()));
        Registration {
            id: self.id.clone(),
            host,
            port,
            weight: self.weight,
            metadata: self.meta.iter().cloned().collect(),
            ..Registration::default()
        }
    }
}

pub(super) async fn execute(
    context: &mut Context,
    command: &ServiceCommand,
) -> Result<(), CliError> {
    match command {
        ServiceCommand::Get { name, of, site } => {
            let client = context.client.in_namespace(&of.namespace);
            if let Some(site) = site {
                let service = client.service_in_site(name, site).await?;
                return context.output.result(&service, || service_table(&service));
            }

            let service = client.service(name).await;
            let hint = "list the services with `roost services`";
            let service = service
                .map_err(|error| explain::not_found(error, &format!("the service {name}"), hint))?;
            context.output.result(&service, || service_table(&service))
        }
        ServiceCommand::Subscribers { name, of } => {
            fleet::subscribers(context, name, &of.namespace).await
        }
        ServiceCommand::Register(args) => register(context, args).await,
        ServiceCommand::Deregister { name, id, session, force, of } => {
            let token = session.as_deref().or(context.held_token());
            let client = context.client.in_namespace(&of.namespace);
            let client = token.map_or(client.clone(), |token| client.with_session(token));
            confirm::refuse_impact(context, preview_removal(&client, name, id), *force).await?;

            let response = client.deregister(name, id, *force).await.map_err(|error| {
                if error.is("bad_arguments") && token.is_none() && !force {
                    return CliError::Usage(format!(
                        "{id} belongs to a session: pass the session's token with --session, \
                             or use --force"
                    ));
                }
                let command = explain::service_get_command(name, &of.namespace);
                let hint = format!("list the instances with `{command}`");
                explain::not_found(error, &format!("the instance {id} of {name}"), &hint)
            })?;
            context.output.result(&response, String::new)
        }
    }
}

/// Asks a node what consumers would lose without the instance `id` of `service`.
async fn preview_removal(client: &Client, service: &str, id: &str) -> Result<Value, Error> {
    let listed = client.service(service).await?;
    let found = listed.providers.iter().find(|provider| {
        let etcd_id = provider.id.strip_prefix('=').filter(|_| provider.layout == "etcd");
        provider.id == id || etcd_id == Some(id)
    });

    match found {
        Some(provider) => {
            client.ask("/v1/emptied", &[("path", Some(provider.path.as_str()))]).await
        }
        None => Ok(Value::Null),
    }
}

async fn register(context: &mut Context, args: &RegisterArgs) -> Result<(), CliError> {
    let client = context.client_with(args.session.as_deref()).await?;
    let client = client.in_namespace(&args.of.namespace);

    let mut own_ip = None;
    if args.instance.addr.is_none() {
        let endpoints = [&[client.endpoint().to_owned()], client.endpoints()].concat();
        let advise =
            |err| CliError::Usage(format!("{err}: use --addr HOST:PORT instead of --port"));
        own_ip = Some(OwnHost::new(&endpoints).find().await.map_err(advise)?);
    }

    let registration = args.instance.registration(own_ip);
    let provider = ServiceProvider::new(&args.name, registration);
    let token = args.session.as_deref().or(context.held_token()).unwrap_or_default();

    let registered = client.register(&provider.name, &provider.registration).await;
    let registered = registered.map_err(|error| match error.code() {
        "auth_failed" | "session_expired" => explain::session(error, token),
        "node_exists" => explain::already_registered(error, &provider, &args.of.namespace),
        _ => CliError::Client(error),
    })?;

    context.output.result(&registered, || format!("Registered {}\n", registered.path))?;
    if args.session.is_none() {
        context.hold_until_interrupted().await?;
    }
    Ok(())
}
