//! Which clients see which instances.

use super::table::{in_both_modes, send};

#[tokio::test]
async fn the_service_api_lists_the_instances_of_every_layout() {
    in_both_modes(async |table| {
        let rows = table.registered_rows("web").await;
        table
            .check("HTTP", &rows, [1, 2], &[], async |row| {
                let line = format!("GET /v1/services/{}", row.service());
                let list = send(table.request("http", &line, None)).await.unwrap();
                row.instances().filter(|instance| list.contains(&instance.host)).count()
            })
            .await;
    })
    .await;
}
