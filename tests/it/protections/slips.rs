//! Makes each kind of slip in the settings of each door, starts a system on the result, and tries the door.
//!
//! The settings and their slips come from the declarations of protections. `OUTRIGGER_SEED` chooses other typos and another sample.

use super::doors::{self, Door};
use anyhow::{Context, Result, anyhow, ensure};
use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use outrigger_resources::{plain_value, slips::Sample};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, eventually, http, node::Ports, ports, wait,
};
use serde_json::json;

/// The exit status of a start that is refused for its files.
const REFUSED: i32 = 2;
/// The usual test tries one in so many slips.
const SAMPLE_STEP: usize = 61;

/// What stays the same while a door is tried again and again.
pub(super) struct Site {
    /// The code of `shop`. It answers every call with 200, and is also the issuer of tokens.
    pub(super) app: App,
    pub(super) shop: Ports,
    pub(super) guest: Ports,
    pub(super) gateway: u16,
    /// The `Authorization` header with a valid token that has no `exp`.
    pub(super) endless_token: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Refused,
    Shut,
    Open,
}

impl Site {
    fn new() -> Result<Self> {
        let pair =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())?;
        let key = EncodingKey::from_ec_der(pair.as_ref());
        let key_set = json!({"keys": [Jwk::from_encoding_key(&key, Algorithm::ES256)?]});
        let free = || Ports { http: ports::free(), grpc: ports::free(), metrics: 0 };
        let guest = free();
        let app = App::start(move |incoming| match incoming.path.as_str() {
            "/keys" => Reply::json(&key_set),
            "/again" => match http::send(guest.http, "POST", doors::CALL, &[], b"") {
                Ok(inner) if inner.status == 200 => Reply::status(200),
                _ => Reply::status(409),
            },
            path if path.starts_with("/dapr/") => Reply::status(404),
            _ => Reply::status(200),
        })?;
        let claims = json!({"iss": format!("http://127.0.0.1:{}", app.port), "aud": "shop"});
        let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key)?;
        Ok(Self {
            app,
            shop: free(),
            guest,
            gateway: ports::free(),
            endless_token: format!("Bearer {token}"),
        })
    }

    fn with_ports(&self, text: &str) -> String {
        let ports = [
            ("APP_PORT", self.app.port),
            ("SHOP_HTTP", self.shop.http),
            ("SHOP_GRPC", self.shop.grpc),
            ("GUEST_HTTP", self.guest.http),
            ("GUEST_GRPC", self.guest.grpc),
            ("GATEWAY_PORT", self.gateway),
        ];
        ports
            .iter()
            .fold(text.to_owned(), |text, (name, port)| text.replace(name, &port.to_string()))
    }

    /// Starts a system that has `text` in the file of `door`, and tries the door. Returns the runtime's log too.
    fn try_door(&self, door: &Door, text: &str) -> Result<(Outcome, String)> {
        let folder = Folder::new("door")?;
        for (path, text) in doors::open_system().iter().chain(&door.other_files) {
            folder.write(path, &self.with_ports(text))?;
        }
        folder.write(door.file, text)?;
        let start = Start::run_file(&folder.join(doors::RUN_FILE))
            .ports(self.shop)
            .switch("--enable-console=false")
            .switch("--enable-metrics=false")
            .flag("--gateway-listen", &self.gateway.to_string())
            .environment("APP_PASSWORD", "hush");
        let mut node = start.launch()?;
        if let Err(error) = node.wait_ready() {
            ensure!(node.wait(wait::SOON)?.code() == Some(REFUSED), error);
            return Ok((Outcome::Refused, node.log()));
        }
        Ok((self.knock(door, &node)?, node.log()))
    }

    fn knock(&self, door: &Door, node: &Node) -> Result<Outcome> {
        eventually("the guest", || {
            http::send(self.guest.http, "GET", "/v1.0/healthz", &[], b"")
                .ok()
                .filter(|health| health.status == 204)
        });
        Ok(if (door.is_open)(self, node)? { Outcome::Open } else { Outcome::Shut })
    }
}

/// Tries every `step`th slip.
fn try_slips(step: usize) -> Result<()> {
    let seed: usize = std::env::var("OUTRIGGER_SEED").map_or(Ok(0), |seed| seed.parse())?;
    let site = Site::new()?;
    let mut wrong = Vec::new();
    let mut tried = 0;
    // The slips of all settings are numbered through, so that the sample reaches the last door too.
    let mut numbered = 0;
    for door in doors::all() {
        let right = site.with_ports(&door.document);
        // Without these two, a door that nobody can ever pass would pass the test.
        let opened = right.replace(door.shut_by, door.opened_by);
        for (text, expected) in [(&right, Outcome::Shut), (&opened, Outcome::Open)] {
            let (outcome, log) = site.try_door(&door, text)?;
            if outcome != expected {
                wrong.push(format!("{outcome:?}, not {expected:?}: {text}\n{log}"));
            }
        }
        let document = plain_value(&right).map_err(|why| anyhow!("{right}: {why}"))?;
        for sample in Sample::all_in(&document) {
            let mut slips = sample.slips(seed + tried);
            let mistakes = slips.len();
            slips.extend(sample.other_spellings());
            let first = (step - (seed + numbered) % step) % step;
            numbered += slips.len();
            for (index, slip) in slips.iter().enumerate().skip(first).step_by(step) {
                let name = format!("{}: {}\n{}", sample.name(), slip.what, slip.file);
                let (outcome, _) = site.try_door(&door, &slip.file).context(name.clone())?;
                let is_rightly_refused = outcome == Outcome::Refused && index < mistakes;
                if outcome != Outcome::Shut && !is_rightly_refused {
                    wrong.push(format!("{outcome:?}: {name}"));
                }
                tried += 1;
            }
        }
    }
    ensure!(tried * step > 1_000, "only {tried} slips");
    ensure!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    Ok(())
}

#[test]
fn a_sample_of_slips_opens_no_door() -> Result<()> {
    try_slips(SAMPLE_STEP)
}

#[test]
fn no_slip_opens_a_door() -> Result<()> {
    try_slips(1)
}
