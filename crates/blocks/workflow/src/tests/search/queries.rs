//! A filter in a query: mistakes are refused, and nothing is lost.

use crate::{
    api::{
        parameters::AppQuery,
        search::{FilterQuery, Filtered},
    },
    tests::Setup,
};
use outrigger_server::http::{Query, query::Parameters};

#[tokio::test(start_paused = true)]
async fn a_mistake_in_a_query_is_named() {
    let world = Setup::new().world;
    for (query, advice) in [
        ("status=faild", "did you mean failed?"),
        ("status=paused", "use stalled"),
        ("status=", "use pending, running"),
        ("staus=failed", "did you mean status?"),
        ("tags.customer=7", "did you mean tag.NAME?"),
        ("appid=pay", "did you mean appID?"),
        ("customer=7", "not a parameter of this request"),
        ("limit=7", "not a parameter of this request"),
        ("name=a&name=b", "given twice"),
        ("name=%ff", "not UTF-8"),
        ("cause=KeyError", "not the id of a cause"),
        ("errorText=", "is empty"),
    ] {
        let fault = Filtered::<AppQuery>::read(Query(query)).filter(&*world).unwrap_err();
        assert!(fault.message().contains(advice), "{query}: {}", fault.message());
    }
}

#[tokio::test(start_paused = true)]
async fn a_filter_is_the_same_as_a_query_and_as_json() {
    let world = Setup::new().world;
    let parsed = |query: &str| Filtered::<AppQuery>::read(Query(query)).filter(&*world).unwrap();
    assert!(parsed("appID=pay").is_empty());
    assert_eq!(
        parsed("since=2027-01-04&until=2027-01-05"),
        parsed("since=2027-01-04T00:00:00Z&until=2027-01-05T00:00:00Z")
    );

    let filter = parsed(
        "status=FAILED,+stalled&name=a%26b&tag.k%3D=v+w&since=2h&until=1h&customStatus=s&waitingFor=e\
         &waitingSince=1m&error=E&errorText=t&failedStep=f&cause=00000000abcd",
    );
    let json = serde_json::to_value(&filter).unwrap();
    assert_eq!(json.as_object().unwrap().len(), 12, "{json}");
    assert_eq!(super::filter(json), filter);
    assert_eq!(parsed(&FilterQuery::from(&filter).text()), filter);
}
