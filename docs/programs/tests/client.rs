//! Runs the examples of docs/client.md over real connections.

use anabranch::core::value::Value;
use anabranch_docs::client::{by_name, insist, patient, theatre_in_a_test};
use anabranch_docs::seats;

#[test]
fn the_client_books_seats() {
    let cluster = theatre_in_a_test();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = seats::Client::connect(cluster.deployment()).await.expect("it connects");
        assert!(insist(&client, 7, "Ada").await);
        assert!(!insist(&patient(&client), 7, "Bob").await);
        assert_eq!(by_name(&client.0).await, Ok(Value::tuple([Value::Bool(true)])));
    });
    cluster.stop();
}
