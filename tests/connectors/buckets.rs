//! Buckets as S3 documents them, and the ways in which AWS and Azure give credentials to a workload. All servers are local.

use anyhow::{Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    app::Incoming,
    eventually,
    servers::Bucket,
    wait::{SOON, Stopwatch},
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    sync::{Mutex, mpsc},
    time::Duration,
};

const FAR_AHEAD: &str = "2999-01-01T00:00:00Z";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];

fn error(status: u16, code: &str) -> Reply {
    Reply::status(status).body(format!("<Error><Code>{code}</Code></Error>"))
}

/// A server with one bucket at the path `bucket`. The bucket has Object Lock, and is listed only at that path.
fn locked_bucket(bucket: &'static str) -> Result<App> {
    let objects = Mutex::new(BTreeMap::new());
    App::start(move |request| {
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        let is_checksum_signed = authorization(request).contains("content-md5");
        let mut objects = objects.lock().unwrap();
        match &*request.method {
            "GET" if path == bucket && query.contains("list-type=2") => {
                Reply::status(200).body("<ListBucketResult></ListBucketResult>")
            }
            "GET" if path == "/" => {
                Reply::status(200).body("<ListAllMyBucketsResult></ListAllMyBucketsResult>")
            }
            "PUT" if request.header("content-md5").is_none() || !is_checksum_signed => {
                error(400, "InvalidRequest")
            }
            "PUT" => {
                objects.insert(path.to_owned(), request.body.clone());
                Reply::status(200)
            }
            _ => match objects.get(path) {
                Some(object) => Reply::status(200).body(object.clone()),
                None => error(404, "NoSuchKey"),
            },
        }
    })
}

fn authorization(request: &Incoming) -> &str {
    request.header("authorization").unwrap_or_default()
}

fn with_variables(start: Start, variables: &[(&str, &str)]) -> Start {
    variables.iter().fold(start, |start, (name, value)| start.environment(name, value))
}

fn backing_up(location: &str, variables: &[(&str, &str)]) -> Result<Node> {
    with_variables(Start::sidecar("shop").flag("--backup-to", location), variables).ready()
}

fn first_request(server: &App, is_wanted: impl Fn(&Incoming) -> bool) -> Incoming {
    eventually("a request", || server.seen().into_iter().find(&is_wanted))
}

#[test]
fn a_locked_bucket_takes_backups_wherever_its_url_ends() -> Result<()> {
    for (bucket, location, prefix) in [
        ("/backups", "/backups/eu/shop", "eu%2Fshop%2F"),
        ("/", "/shop", "shop%2F"),
        ("/storage/s3/backups", "/storage/s3/backups/shop", "shop%2F"),
    ] {
        let server = locked_bucket(bucket)?;
        let _node = backing_up(&format!("http://127.0.0.1:{}{location}", server.port), &KEYS)?;
        let manifest =
            first_request(&server, |it| it.method == "PUT" && it.path.ends_with("/BACKUP"));
        ensure!(manifest.path.starts_with(location), "{}", manifest.path);
        let listing = first_request(&server, |it| it.path.starts_with(&format!("{bucket}?")));
        ensure!(listing.path.contains(&format!("prefix={prefix}")), "{}", listing.path);
    }
    Ok(())
}

#[test]
fn a_bucket_that_throttles_is_left_alone_for_as_long_as_it_asks() -> Result<()> {
    let time = Stopwatch::start();
    let (sender, arrivals) = mpsc::channel();
    let server = App::start(move |_| {
        sender.send(time.elapsed()).unwrap_or_default();
        error(503, "SlowDown").with("retry-after", "1")
    })?;
    let _node = backing_up(&format!("http://127.0.0.1:{}/backups", server.port), &KEYS)?;
    let first = arrivals.recv_timeout(SOON)?;
    let pause = arrivals.recv_timeout(SOON)? - first;
    ensure!(pause >= Duration::from_secs(1), "{pause:?}");
    Ok(())
}

/// Issues the key `role` as the credential service of a container does, and as STS does at `/sts`.
fn aws_credential_service() -> Result<App> {
    App::start(|request| {
        if request.path.starts_with("/sts") && request.path.contains("WebIdentityToken=pass") {
            return Reply::status(200).body(format!(
                "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
                 <AccessKeyId>role</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>session</SessionToken>\
                 <Expiration>{FAR_AHEAD}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
            ));
        }
        if authorization(request) != "pass" {
            return Reply::status(401);
        }
        Reply::json(
            &json!({ "AccessKeyId": "role", "SecretAccessKey": "secret", "Token": "session", "Expiration": FAR_AHEAD }),
        )
    })
}

#[test]
fn a_claim_check_uses_the_role_of_its_workload() -> Result<()> {
    let folder = Folder::new("role")?;
    let token_file = folder.write("token", "pass")?.display().to_string();
    let service = aws_credential_service()?;
    let [sts, container] =
        ["sts", "credentials"].map(|path| format!("http://127.0.0.1:{}/{path}", service.port));
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*container);
    for variables in [
        vec![
            ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token_file),
            ("AWS_ROLE_ARN", "arn"),
            ("AWS_ENDPOINT_URL_STS", &sts),
        ],
        vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token_file)],
        vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pass")],
    ] {
        let server = locked_bucket("/payloads")?;
        let url = format!("http://127.0.0.1:{}/payloads/events", server.port);
        let entries = [("claimCheckStore", &*url), ("claimCheckThreshold", "1Ki")];
        let broker = crate::postgres_node::component("events", "pubsub.outrigger", &entries);
        let node = with_variables(Start::sidecar("shop").resource("a.yaml", &broker), &variables)
            .ready()?;
        let published = node.post("/v1.0/publish/events/scans", &json!("x".repeat(2_000)))?;
        ensure!(published.status == 204, "{variables:?}: {}", published.text());
        let upload = first_request(&server, |it| it.method == "PUT");
        ensure!(authorization(&upload).contains("Credential=role/"), "{variables:?}");
        assert_eq!(upload.header("x-amz-security-token"), Some("session"));
    }
    Ok(())
}

#[test]
fn azure_is_reached_with_the_identity_of_app_service_and_of_aks() -> Result<()> {
    let folder = Folder::new("identity")?;
    let token_file = folder.write("token", "pass")?.display().to_string();
    let service = App::start(|request| {
        let is_app_service = request.path.starts_with("/msi/token?")
            && request.header("x-identity-header") == Some("pass");
        if !is_app_service && request.path != "/tenant/oauth2/v2.0/token" {
            return Reply::status(401);
        }
        Reply::json(
            &json!({ "access_token": "issued", "expires_on": "32000000000", "expires_in": 3600 }),
        )
    })?;
    let authority = format!("http://127.0.0.1:{}/", service.port);
    let identity = format!("{authority}msi/token");
    for variables in [
        vec![("IDENTITY_ENDPOINT", &*identity), ("IDENTITY_HEADER", "pass")],
        vec![
            ("AZURE_AUTHORITY_HOST", &authority),
            ("AZURE_TENANT_ID", "tenant"),
            ("AZURE_CLIENT_ID", "client"),
            ("AZURE_FEDERATED_TOKEN_FILE", &token_file),
        ],
    ] {
        let storage = App::start(|_| error(404, "ContainerNotFound"))?;
        let endpoint = format!("http://127.0.0.1:{}", storage.port);
        let account = [("AZURE_STORAGE_ACCOUNT", "shop"), ("AZURE_STORAGE_ENDPOINT", &*endpoint)];
        let variables = [variables, account.to_vec()].concat();
        let _node = backing_up("az://backups/shop", &variables)?;
        assert_eq!(authorization(&first_request(&storage, |_| true)), "Bearer issued");
    }
    Ok(())
}

#[test]
fn a_history_is_archived_read_and_deleted_in_s3_and_in_azure() -> Result<()> {
    for bucket in [Bucket::s3()?, Bucket::azure()?] {
        let document = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: workflows}}\n\
             spec: {{type: workflow.outrigger, version: v1, metadata: [{{name: archiveStore, value: '{}'}}]}}\n",
            bucket.url
        );
        let start = Start::sidecar("shop").resource("workflows.yaml", &document);
        let variables =
            Vec::from_iter(bucket.variables.iter().map(|(name, value)| (*name, &**value)));
        let node = with_variables(start, &variables).ready()?;
        let post = |path: &str| {
            let response = node.post(&format!("/v1.0-alpha1/workflows/dapr/{path}"), &json!(7))?;
            ensure!(response.status < 300, "{path}: {}", response.text());
            Ok(())
        };
        ["order/start?instanceID=a", "a/terminate", "a/archive"].into_iter().try_for_each(post)?;
        let properties = node.get("/v1.0/workflows/dapr/a")?.json()["properties"].take();
        assert_eq!(properties["outrigger.workflow.archived"], "true");
        assert_eq!(properties["dapr.workflow.input"], "7");
        post("a/purge")?;
        eventually("the deletion", || {
            let metrics =
                outrigger_tests::http::send(node.ports.metrics, "GET", "/metrics", &[], b"");
            metrics.ok()?.text().contains(r#"operation="delete",status="success""#).then_some(())
        });
    }
    Ok(())
}
