//! The gRPC requests of the configuration service.

use std::sync::Arc;

use axum::body::Bytes;
use serde_json::{Value, json};

use super::name::ConfigName;
use crate::http_server::grpc::Parts;
use crate::nacos::NacosServer;
use crate::nacos::clients::{NacosClient, Topic};
use crate::nacos::fields::{Parameters, string_param};
use crate::nacos::frame::ClientMessage;
use crate::services::{Caller, ServiceError};

impl NacosServer {
    /// Executes a configuration request. Returns the response's fields as JSON, each preceded by a
    /// comma.
    pub(in crate::nacos) async fn handle_config_request(
        &self,
        client: &Arc<NacosClient>,
        caller: &Caller,
        request: &ClientMessage,
    ) -> Result<Parts, ServiceError> {
        let fields = &request.fields;
        match request.kind.as_str() {
            "ConfigQueryRequest" => {
                let entry =
                    self.read_config(&caller.authority, &ConfigName::parse(fields)?).await?;
                return Ok(Parts(vec![Bytes::from_static(b","), entry.fields.clone()]));
            }
            "ConfigPublishRequest" => {
                let empty = Parameters::new();
                let attributes =
                    fields.get("additionMap").and_then(Value::as_object).unwrap_or(&empty);
                let content = string_param(fields, "content");
                let cas_md5 = string_param(fields, "casMd5");
                let name = ConfigName::parse(fields)?;
                self.publish(caller, &name, (&content, &cas_md5), attributes).await?;
            }
            "ConfigRemoveRequest" => {
                self.remove_config(caller, &ConfigName::parse(fields)?, fields).await?
            }

            // `ConfigBatchListenRequest`
            _ => {
                let known = fields.get("configListenContexts").and_then(Value::as_array);
                let known = known.into_iter().flatten().filter_map(Value::as_object);
                // An entry with an invalid name cannot exist, so skip it and subscribe to the
                // others.
                let known = known.filter_map(|context| {
                    Some((
                        ConfigName::parse(context).ok()?,
                        string_param(context, "md5").into_owned(),
                    ))
                });
                let known: Vec<_> = known.collect();

                if fields.get("listen") == Some(&Value::Bool(false)) {
                    for (name, _) in known {
                        client.unsubscribe(&Arc::new(Topic::Config(name)));
                    }
                    return Ok(String::new().into());
                }

                let changed = self.listen(client, &caller.authority, &known).await?;
                return Ok(format!(r#","changedConfigs":{}"#, json!(changed)).into());
            }
        }
        Ok(String::new().into())
    }
}
