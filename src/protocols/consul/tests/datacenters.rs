//! Tests the datacenter names of a cluster that is linked with another site.

use roost_core::api::SiteAddress;
use roost_core::identity::superuser;
use roost_core::sites::{self, Datacenters, LinkSecrets, SiteLink};
use roost_core::types::{Data, ImportChange, Txn};

use super::*;

/// Returns the site `own`, in which `web` has only a failover instance from the site `other`.
async fn linked_site(own: &str, other: &str, datacenters: Datacenters) -> TestBed {
    let node = Box::pin(Node::in_memory()).await;
    let apply = async |op| {
        node.submit(Txn::new(SessionId::NONE, vec![superuser()], op)).await.unwrap();
    };

    let address = SiteAddress { name: other.to_owned(), ..SiteAddress::default() };
    let link = SiteLink { address, ..SiteLink::default() };
    apply(Op::Multi(sites::own_name_ops(&node.local(), own))).await;
    let path = sites::link_path(other).unwrap();
    apply(Op::Multi(sites::put_record_ops(&node.local(), &path, &link))).await;
    let path = sites::secrets_path(other).unwrap();
    apply(Op::Multi(sites::put_record_ops(&node.local(), &path, &LinkSecrets::default()))).await;

    let put = |path: String| ImportChange::Put {
        path: ZnodePath::parse(&path).unwrap(),
        data: Some(Data::new(br#"{"host":"10.1.0.1","port":80}"#)),
    };
    let changes = vec![
        put(format!("/ns/@{other}/services/web/providers/a")),
        put(format!("/services/web/providers/a@{other}")),
    ];
    let term = node.cluster().local_status().term;
    apply(Op::Import { site: other.to_owned(), changes, term }).await;

    let server =
        ConsulServer::with_datacenters(node.clone(), datacenters, CancellationToken::new());
    TestBed { node, router: router(server.clone()), server }
}

#[tokio::test]
async fn a_name_that_belongs_to_another_site_never_reaches_local_keys() {
    for (own, other, configured, shown, status_in_dc1) in [
        ("west", "east", "", "west", 200),
        ("west", "east", "dc1", "dc1", 200),
        ("west", "east", "ams", "ams", 500),
        ("dc1", "dc2", "", "dc1", 200),
        ("dc2", "dc1", "", "dc2", 500),
        ("dc2", "dc1", "dc1", "dc2", 500),
    ] {
        let datacenters = Datacenters { configured: configured.to_owned(), is_exact: false };
        let bed = linked_site(own, other, datacenters).await;
        assert_eq!(bed.get("/v1/agent/self").await.json()["Config"]["Datacenter"], shown);
        assert_eq!(bed.get("/v1/catalog/datacenters").await.json(), json!([shown, other]));

        for (name, status) in [("dc1", status_in_dc1), (shown, 200), (own, 200), (other, 500)] {
            let response = bed.put(&format!("/v1/kv/lock?dc={name}"), json!(1)).await;
            assert_eq!(response.status, status, "{name} in {own}, configured as {configured:?}");
        }
        bed.node.stop().await;
    }
}

#[tokio::test]
async fn a_failover_instance_belongs_to_the_datacenter_in_which_it_runs() {
    for is_exact in [false, true] {
        let datacenters = Datacenters { is_exact, ..Datacenters::default() };
        let bed = linked_site("west", "east", datacenters).await;
        assert_eq!(bed.get("/v1/health/service/web").await.json()[0]["Node"]["Datacenter"], "east");
        assert_eq!(bed.get("/v1/catalog/service/web").await.json()[0]["Datacenter"], "east");

        assert_eq!(bed.get("/v1/agent/self?dc=east").await.json()["Config"]["Datacenter"], "west");

        for route in [
            "health/service/web",
            "health/checks/web",
            "health/state/any",
            "health/node/10.1.0.1",
            "catalog/service/web",
            "catalog/services",
            "catalog/nodes",
            "catalog/node/10.1.0.1",
        ] {
            for (name, is_listed) in [("", true), ("east", true), ("west", !is_exact)] {
                let response = bed.get(&format!("/v1/{route}?dc={name}")).await;
                let has_instance =
                    ["web", "10.1.0.1"].iter().any(|it| response.text().contains(it));
                assert_eq!((response.status, has_instance), (200, is_listed), "{route} {name}");
            }
        }
        bed.node.stop().await;
    }
}

#[tokio::test]
async fn a_named_node_does_not_list_the_instances_of_its_namesake_in_another_site() {
    let bed = linked_site("west", "east", Datacenters::default()).await;
    let node = json!({"Node": "10.1.0.1", "Address": "10.2.0.1"});
    assert_eq!(bed.put("/v1/catalog/register", node).await.status, 200);

    assert_eq!(bed.get("/v1/catalog/node/10.1.0.1").await.json()["Services"], json!({}));
    assert_eq!(bed.get("/v1/health/node/10.1.0.1").await.json(), json!([]));

    let remote = bed.get("/v1/health/node/10.1.0.1?dc=east").await.json();
    assert_eq!(remote[0]["ServiceName"], "web");
    bed.node.stop().await;
}

#[tokio::test]
async fn an_evacuated_instance_is_left_out_even_without_passing() {
    let bed = linked_site("west", "east", Datacenters::default()).await;
    let apply = async |op| {
        bed.node.submit(Txn::new(SessionId::NONE, vec![superuser()], op)).await.unwrap();
    };

    let local = ZnodePath::parse("/services/web/providers/b").unwrap();
    let data = Data::new(br#"{"host":"10.0.0.1","port":80}"#);
    apply(Op::Multi(bed.node.local().put_ops(&local, data))).await;

    let list = local.parent().unwrap();
    let term = bed.node.cluster().local_status().term;
    for (change, count) in
        [(ImportChange::Withdraw { list: list.clone() }, 1), (ImportChange::Reinstate { list }, 2)]
    {
        apply(Op::Import { site: "west".to_owned(), changes: vec![change], term }).await;
        for uri in ["/v1/health/service/web", "/v1/catalog/service/web"] {
            assert_eq!(bed.get(uri).await.json().as_array().unwrap().len(), count, "{uri}");
        }
    }
    bed.node.stop().await;
}
