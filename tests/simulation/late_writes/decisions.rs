//! What a leader decides takes effect only in its own term.

use std::net::SocketAddr;

use roost::identity::superuser;
use roost::node::Request;
use roost::probe::ProbeOutcome;
use roost::types::{CreateMode, Data, NodeId, Op, SessionId, ZnodePath};
use roost_core::registry::{CheckedService, HealthCheck, Instance};

use super::{cut_off, open_session, pass, reconnect, roles, start};
use crate::world::World;

/// The ports of the services before they are redeployed.
const PORTS: std::ops::Range<u16> = 8000..8020;

fn instance_path(number: u16) -> ZnodePath {
    ZnodePath::parse(&format!("/services/web/providers/{number}@10.0.0.7")).unwrap()
}

fn set_port(world: &World, port: u16, outcome: ProbeOutcome) {
    world.ports.set(SocketAddr::from(([10, 0, 0, 7], port)), outcome);
}

/// Registers a Consul service with a TCP check, in place of any earlier one with that `number`.
fn deploy(world: &mut World, id: NodeId, session: SessionId, number: u16, port: u16) {
    set_port(world, port, ProbeOutcome::Answers);

    let probe = Some(format!("tcp://10.0.0.7:{port}"));
    let check = HealthCheck { id: "tcp".into(), probe, interval_ms: 1_000, ..Default::default() };
    let service =
        CheckedService { id: number.to_string(), checks: vec![check], ..Default::default() };
    let mut instance = Instance::new("roost", "10.0.0.7", port).unwrap();
    service.store(&mut instance.metadata);
    let data = Data::new(&instance.to_data(Default::default()));

    world.run_on(id, |node| async move {
        let path = instance_path(number);
        let submit = |op| node.submit(Request::new(session, vec![superuser()], op));
        submit(Op::Delete { path: path.clone(), version: None }).await.unwrap();

        let ops = node.local().create_ops(&path, Some(data), CreateMode::Ephemeral);
        submit(Op::Multi(ops)).await.unwrap().result.unwrap();
    });
}

#[test]
fn the_failed_checks_of_a_leader_without_a_network_have_no_effect() {
    let mut world = start(3);
    let (leader, followers) = roles(&mut world);
    let session = open_session(&mut world, leader);
    for port in PORTS {
        deploy(&mut world, leader, session, port, port);
        pass(&mut world, 50);
    }
    pass(&mut world, 3_000);

    // The checks fail only until shortly before the others elect a new leader.
    cut_off(&world, leader);
    PORTS.for_each(|port| set_port(&world, port, ProbeOutcome::Refuses));
    pass(&mut world, 650);
    PORTS.for_each(|port| set_port(&world, port, ProbeOutcome::Answers));

    for port in PORTS.step_by(2) {
        deploy(&mut world, followers[0], session, port, port + 1_000);
    }
    pass(&mut world, 40_000);

    let before = world.node(followers[0]).unwrap().local();
    reconnect(&mut world, leader);
    let after = world.node(leader).unwrap().local();

    assert!(after.origin_last(leader) > before.origin_last(leader), "no check has failed");
    for path in PORTS.map(instance_path) {
        let [before, after] = [&before, &after].map(|tree| tree.get(path.as_str()).unwrap().stat());
        assert_eq!(before, after, "the former leader has changed {path}");
    }
}
