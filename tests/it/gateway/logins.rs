//! Tokens as large issuers make them, and logins in a browser.

use super::*;
use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use std::sync::LazyLock;

const TENANT: &str = "11111111-2222-3333-4444-555555555555";
static KEY: LazyLock<EcdsaKeyPair> =
    LazyLock::new(|| EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap());

fn token(mut claims: Value) -> String {
    claims["exp"] = json!(u32::MAX);
    claims["sub"] = json!("ada");
    let signed = [json!({"alg": "ES512", "kid": "k"}), claims]
        .map(|it| BASE64.encode(it.to_string()))
        .join(".");
    format!(
        "{signed}.{}",
        BASE64.encode(KEY.sign(&SystemRandom::new(), signed.as_bytes()).unwrap())
    )
}

/// An OpenID provider at which everybody is logged in as Ada. Its name ends in a slash; below `/common` it has tenants.
fn provider(request: &Incoming) -> Reply {
    let base = format!("http://{}", request.header("host").unwrap());
    let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let parameter = |name: &str| query.split('&').find_map(|it| it.strip_prefix(name)).unwrap();
    let document = |issuer: &str| {
        json!({
            "issuer": format!("{base}{issuer}"), "jwks_uri": format!("{base}/keys"), "authorization_endpoint": format!("{base}/login"),
            "token_endpoint": format!("{base}/token"), "id_token_signing_alg_values_supported": ["ES512"],
        })
    };
    let (x, y) = KEY.public_key().as_ref()[1..].split_at(66);
    Reply::json(&match path {
        "/keys" => {
            json!({"keys": [{"kty": "EC", "crv": "P-521", "kid": "k", "x": BASE64.encode(x), "y": BASE64.encode(y), "issuer": format!("{base}/{TENANT}/v2.0")}]})
        }
        "/login" => {
            let back = parameter("redirect_uri=").replace("%3A", ":").replace("%2F", "/");
            return Reply::status(302)
                .with("location", &format!("{back}?code=c&state={}", parameter("state=")));
        }
        "/token" => {
            json!({"access_token": "a", "token_type": "Bearer", "id_token": token(json!({"iss": format!("{base}/"), "aud": "shop", "email": "ada@example.com"}))})
        }
        "/common/v2.0/.well-known/openid-configuration" => document("/{tenantid}/v2.0"),
        _ => document("/"),
    })
}

#[test]
fn tokens_of_tenants_in_cookies_and_with_many_groups_pass() -> Result<()> {
    let provider = App::start(provider)?;
    let base = format!("http://127.0.0.1:{}", provider.port);
    let jwt = |issuer: &str| {
        format!("{{jwt: {{issuer: '{base}{issuer}', audience: [shop, app], cookie: login}}}}")
    };
    let files = [
        guarded("common", &jwt("/common/v2.0")),
        guarded("template", &jwt("/{tenantid}/v2.0")),
        guarded("narrow", &jwt("")),
        guarded_by("wide", &[&jwt("/"), "{allow: has(request.claims.groups)}"]),
    ];
    let shop = Shop::open(&files.concat(), |it| it)?;
    let get = |path, token: &str| shop.get(path, &[("authorization", &format!("Bearer {token}"))]);
    // The key signs for only one of the two tenants.
    for (tenant, status) in [(TENANT, 200), (&TENANT.replace('1', "9"), 401)] {
        let token =
            token(json!({"iss": format!("{base}/{tenant}/v2.0"), "tid": tenant, "aud": "app"}));
        assert_eq!(
            ["/common", "/template", "/narrow"].map(|it| get(it, &token).status),
            [status, status, 401]
        );
    }
    let small = token(json!({"iss": format!("{base}/"), "aud": "shop"}));
    let large =
        token(json!({"iss": format!("{base}/"), "aud": "shop", "groups": vec![TENANT; 80]}));
    let forged =
        format!("{}.{}", large.rsplit_once('.').unwrap().0, small.rsplit_once('.').unwrap().1);
    assert_eq!(
        [&small, &large, &forged]
            .map(|it| shop.get("/wide", &[("cookie", &format!("a=b; login={it}"))]).status),
        [403, 200, 401]
    );
    let both = shop.get(
        "/narrow",
        &[("authorization", &format!("Bearer {small}")), ("cookie", "a=b; login=forged")],
    );
    assert_eq!(both.json()["headers"]["cookie"], "a=b");
    let omitted = ["/narrow", "/narrow", "/wide"]
        .map(|it| get(it, &large).json()["headers"]["outrigger-claims-omitted"].take());
    assert_eq!(omitted, [json!("groups"), json!("groups"), Value::Null]);
    assert_eq!(shop.app.bodies("/narrow").len(), 4);
    Ok(())
}

#[test]
fn compositions_json_routes_and_websockets_do_without_large_claims() -> Result<()> {
    let provider = App::start(provider)?;
    let app = App::start(|request| match request.header("outrigger-claims-omitted") {
        None => Reply::status(431),
        Some(_) if request.header("upgrade").is_some() => Reply::status(418),
        Some(_) => Reply::status(204).with("grpc-status", "6"),
    })?;
    let issuer = format!("http://127.0.0.1:{}/", provider.port);
    let jwt = format!("{{jwt: {{issuer: '{issuer}', audience: shop}}}}");
    let routes = [
        guarded("page", &jwt).replace("{name: shop}", "{kind: Composition, name: page}"),
        own("Composition", "page", "{path: /page, parts: {a: {app: shop, get: /a}}}"),
        guarded_by("words", &[&jwt, AS_JSON]),
        guarded("chat", &jwt),
    ];
    let (_gateway, port) = in_front_of(&app, &routes.concat())?;
    let large = token(json!({"iss": issuer, "aud": "shop", "groups": vec![TENANT; 80]}));
    let bearer = format!("Bearer {large}");
    let login = ("authorization", bearer.as_str());
    assert_eq!(http::send(port, "GET", "/page", &[login], b"")?.status, 200);
    assert_eq!(http::send(port, "GET", "/words/a", &[login], b"")?.json()["code"], 6);
    let upgrade = [login, ("connection", "upgrade"), ("upgrade", "websocket")];
    assert_eq!(http::send(port, "GET", "/chat", &upgrade, b"")?.status, 418);
    Ok(())
}

#[test]
fn a_rule_has_one_login() -> Result<()> {
    let mut refused =
        Start::gateway(ports::free(), &guarded_by("a", &["{apiKey: {}}", "{apiKey: {header: b}}"]))
            .launch()?;
    assert!(
        !refused.wait(wait::SOON)?.success() && refused.log().contains("has a login"),
        "{}",
        refused.log()
    );
    Ok(())
}

#[test]
fn a_browser_logs_in_through_oauth2_proxy() -> Result<()> {
    let provider = App::start(provider)?;
    let folder = Folder::new("login")?;
    let port = ports::free();
    let policy = format!(
        "{{externalAuth: {{url: 'http://127.0.0.1:{port}/oauth2/auth', signIn: '/oauth2/start?rd={{url}}', responseHeaders: [x-auth-request-email, x-auth-request-groups]}}}}"
    );
    let files = guarded("mine", &policy)
        + &route("login", &["matches: [{path: {value: /oauth2}}], backendRefs: [{name: login}]"])
        + &endpoint("login", port);
    let shop = Shop::open(&files, |it| it)?;
    assert_eq!(shop.get("/mine", &[]).status, 503);
    await_problem(&shop.gateway, "external-auth-down");

    let mut proxy = Command::new(tools::oauth2_proxy()?);
    proxy.args("--provider=oidc --client-id=shop --client-secret=s --cookie-secure=false --email-domain=* --reverse-proxy --set-xauthrequest".split(' '));
    proxy.args([
        format!("--http-address=127.0.0.1:{port}"),
        format!("--oidc-issuer-url=http://127.0.0.1:{}/", provider.port),
        format!("--cookie-secret={}", "a".repeat(32)),
    ]);
    let _proxy = servers::Process::spawn(&proxy, folder.path())?;
    eventually("oauth2-proxy", || {
        (shop.get("/mine", &[("x-auth-request-user", "ada")]).status == 401).then_some(())
    });
    let page = curl(&folder, &format!("-L -c cookies -H accept:text/html -H x_auth_request_groups:forged 127.0.0.1:{}/mine?a=1&b=2", shop.port)).unwrap();
    let seen: Value = serde_json::from_str(&page)
        .unwrap_or_else(|_| panic!("{:?}", fs::read_to_string(folder.join("log"))));
    assert_eq!(
        [
            &seen["path"],
            &seen["headers"]["outrigger-subject"],
            &seen["headers"]["x-auth-request-email"]
        ],
        ["/mine?a=1&b=2", "ada", "ada@example.com"]
    );
    assert!(!page.contains("forged"), "{page}");
    Ok(())
}

#[test]
fn a_retry_may_renew_its_session_cookie_and_no_other() -> Result<()> {
    let service = App::start(|_| Reply::status(200).with("x-auth-request-user", "ada"))?;
    let app = App::start(echo)?;
    let sidecar = Start::sidecar("shop").app_port(app.port).switch("--idempotency-keys").ready()?;
    let policy = format!(
        "{{externalAuth: {{url: 'http://127.0.0.1:{}/', sessionCookie: sid}}}}",
        service.port
    );
    let port = ports::free();
    let _gateway = Start::gateway(port, &guarded("pay", &policy)).data(&sidecar.data).ready()?;
    let pay = |cookie| {
        let headers = [("idempotency-key", "k"), ("cookie", cookie)];
        http::send(port, "POST", "/pay", &headers, b"{}").map(|it| it.status)
    };
    eventually("the payment", || pay("sid=old; account=1").ok().filter(|it| *it == 200));
    assert_eq!(pay("sid=new; account=1")?, 200);
    assert_eq!(pay("sid=old; account=2")?, 422);
    assert_eq!(app.bodies("/pay").len(), 1);
    Ok(())
}
