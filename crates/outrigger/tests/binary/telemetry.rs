//! Spans reach a collector; metrics can be scraped.

use crate::harness::{Sandbox, TIMEOUT, free_port, http, set, spawn};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
    trace_service_server::{TraceService, TraceServiceServer},
};
use prost::Message;
use std::{
    io::{BufRead, BufReader, Read, Write},
    sync::mpsc::{Receiver, Sender, channel},
};
use tonic::{Request, Response, Status, async_trait};

struct Collector(Sender<ExportTraceServiceRequest>);

#[async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        // A test that has ended does not listen any more.
        drop(self.0.send(request.into_inner()));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// A gRPC collector that forwards the requests it receives to a channel.
fn collector() -> (u16, Receiver<ExportTraceServiceRequest>) {
    let (send, receive) = channel();
    let port = free_port();
    let serve = async move {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let service = TowerToHyperService::new(TraceServiceServer::new(Collector(send)));
        let executor = hyper_util::rt::TokioExecutor::new();
        while let Ok((stream, _)) = listener.accept().await {
            let builder = hyper::server::conn::http2::Builder::new(executor.clone());
            // Connection errors of the exporter do not matter here.
            drop(builder.serve_connection(TokioIo::new(stream), service.clone()).await);
        }
    };
    spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(serve);
    });
    (port, receive)
}

#[test]
fn a_request_becomes_a_span_of_its_trace() {
    let sandbox = Sandbox::new();
    let (collector, spans) = collector();
    let port = free_port().to_string();
    let mut command = sandbox.command(&[
        "sidecar",
        "--app-id",
        "shop",
        "--ephemeral",
        "--dapr-http-port",
        &port,
        "--dapr-grpc-port",
        "0",
        "--metrics-port",
        "0",
    ]);
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://127.0.0.1:{collector}"));

    let mut running = crate::harness::start(command);
    running.until("dapr initialized");
    assert_eq!(set(port.parse().unwrap(), "k", "1"), 204);

    // The drain flushes: nothing is lost with the process.
    assert_eq!(running.stop().0, 0);
    let request = spans.recv_timeout(TIMEOUT).unwrap();
    let resource = &request.resource_spans[0];
    let service = format!("{:?}", resource.resource);
    assert!(service.contains("service.name") && service.contains("shop"), "{service}");
    let [store, span] = &resource.scope_spans[0].spans[..] else { panic!("{resource:?}") };
    assert_eq!((&*store.name, &store.parent_span_id), ("set statestore", &span.span_id));
    assert!(span.name.contains("SaveState"), "{}", span.name);
    assert_eq!((span.trace_id.len(), span.span_id.len()), (16, 8));
    assert!(span.end_time_unix_nano >= span.start_time_unix_nano);
}

/// An HTTP collector that is busy for the first request, and forwards the path and body of each later one to a channel.
fn http_collector() -> (u16, Receiver<(String, Vec<u8>)>) {
    let (send, receive) = channel();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut line = String::new();
            let mut length = 0;
            stream.read_line(&mut line).unwrap();

            let path = line.split(' ').nth(1).unwrap_or_default().to_owned();
            while line != "\r\n" {
                line.clear();
                stream.read_line(&mut line).unwrap();
                let named = line.to_ascii_lowercase();
                let declared =
                    named.strip_prefix("content-length:").map(|text| text.trim().parse());
                length = declared.unwrap_or(Ok(length)).unwrap();
            }

            let mut body = vec![0; length];
            stream.read_exact(&mut body).unwrap();
            let status = if number == 0 { "503 Busy" } else { "200 OK" };
            let response =
                format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            stream.get_mut().write_all(response.as_bytes()).unwrap();
            if number > 0 {
                drop(send.send((path, body)));
            }
        }
    });
    (port, receive)
}

#[test]
fn spans_over_http_and_to_zipkin() {
    let sandbox = Sandbox::new();
    let (collector, requests) = http_collector();
    let port = free_port().to_string();
    let arguments = ["sidecar", "--app-id", "shop", "--ephemeral", "--dapr-http-port", &port];
    let mut command = sandbox.command(&arguments);
    command.args(["--dapr-grpc-port", "0", "--metrics-port", "0"]);

    let at = format!("http://127.0.0.1:{collector}");
    command.env("OTEL_TRACES_EXPORTER", "otlp,zipkin");
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", &at);
    command.env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
    command.env("OTEL_EXPORTER_ZIPKIN_ENDPOINT", format!("{at}/api/v2/spans"));
    command.env("OTEL_RESOURCE_ATTRIBUTES", "service.name=store");
    let mut running = crate::harness::start(command);
    running.until("dapr initialized");
    assert_eq!(set(port.parse().unwrap(), "k", "1"), 204);
    assert_eq!(running.stop().0, 0);

    let (path, body) = requests.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(path, "/v1/traces");
    let request = ExportTraceServiceRequest::decode(&*body).unwrap();
    let resource = format!("{:?}", request.resource_spans[0].resource);
    assert!(resource.contains("store") && !resource.contains("shop"), "{resource}");
    let (path, body) = requests.recv_timeout(TIMEOUT).unwrap();
    let spans: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!((&*path, &spans[1]["name"]), ("/api/v2/spans", &"SaveState".into()));
}

#[test]
fn each_app_of_a_run_file_exports_to_its_own_collector() {
    let sandbox = Sandbox::new();
    let apps = ["shop", "billing"].map(|id| (id, free_port(), http_collector()));
    let mut run_file = "version: 1\napps:\n".to_owned();
    for (id, port, (collector, _)) in &apps {
        let tracing = format!(
            "{{samplingRate: '1', zipkin: {{endpointAddress: 'http://127.0.0.1:{collector}/'}}}}"
        );
        sandbox.file(
            &format!("{id}.yaml"),
            &format!("{{apiVersion: dapr.io/v1alpha1, kind: Configuration, metadata: {{name: c}}, spec: {{tracing: {tracing}}}}}"),
        );
        let app = format!(
            "- {{appID: {id}, appDirPath: ., configFilePath: {id}.yaml, daprHTTPPort: {port}, command: [sleep, '600']}}\n"
        );
        run_file.push_str(&app);
    }
    sandbox.file("dapr.yaml", &run_file);

    let mut running = sandbox.start(&["run", "--ephemeral", "-f", "."]);
    running.until("eady");
    for (id, port, (_, requests)) in apps {
        assert_eq!(set(port, "k", "1"), 204);
        let (_, spans) = requests.recv_timeout(TIMEOUT).unwrap();
        assert!(String::from_utf8_lossy(&spans).contains(id));
    }
}

#[test]
fn metrics_are_served_and_can_be_switched_off() {
    let sandbox = Sandbox::new();
    let port = free_port();
    let text = port.to_string();
    let (running, api) = sandbox.sidecar(&["--ephemeral", "--metrics-port", &text]);
    assert_eq!(set(api, "k", "1"), 204);

    let response = http(port, "GET", "/metrics", "");
    assert_eq!(response.status, 200);
    assert!(response.body.contains("dapr_http_server_request_count"), "{}", response.body);
    assert!(response.body.contains(r#"app_id="app""#), "{}", response.body);
    drop(running);
    let (_running, _) =
        sandbox.sidecar(&["--ephemeral", "--metrics-port", &text, "--enable-metrics=false"]);
    assert!(crate::harness::try_http(port, "GET", "/metrics", "").is_none());
}

#[test]
fn daprd_labels_requests_with_their_paths_and_a_callee_counts_calls_of_other_processes() {
    use std::os::unix::process::CommandExt;
    let sandbox = Sandbox::new();
    let metrics = free_port();
    let api = free_port();
    let app = crate::harness::plain_app();
    let line = format!(
        "--app-id pay --data-dir data --app-port {app} --metrics-port {metrics} --dapr-http-port {api} \
         --dapr-grpc-port 0"
    );
    let mut daprd = sandbox.command(&line.split(' ').collect::<Vec<_>>());
    daprd.arg0("daprd");

    let mut callee = crate::harness::start(daprd);
    callee.until("dapr initialized. Status: Running.");
    let (_caller, port) = sandbox.sidecar(&["--data-dir", "data"]);
    for port in [port, api] {
        assert_eq!(http(port, "GET", "/v1.0/invoke/pay/method/total", "").status, 200);
    }

    let text = http(metrics, "GET", "/metrics", "").body;
    for expected in [
        r#"_request_count{app_id="pay",method="GET",path="/v1.0/invoke/pay/method/total",status="200"} 1"#,
        r#"_req_recv_total{app_id="pay",src_app_id="app",type="unary"} 1"#,
        r#"_client_completed_count{app_id="pay",method="GET",path="invoke",status="200"} 2"#,
    ] {
        assert!(text.contains(expected), "{expected}\nin\n{text}");
    }
}
