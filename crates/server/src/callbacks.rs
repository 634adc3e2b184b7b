//! The paths at which the runtime calls an app. The app serves them on its one port, so whoever could reach them through a gateway
//! could forge events.

use percent_encoding::percent_decode_str;

/// A path without the differences that some server ignores: case, percent-encoding, parameters, blanks and extra slashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoldedPath(String);

impl FoldedPath {
    /// Folds a path.
    #[must_use]
    pub fn new(path: &str) -> Self {
        let decode = |path: &str| percent_decode_str(path).decode_utf8_lossy().into_owned();
        let mut path = if path.contains('%') { decode(&decode(path)) } else { path.to_owned() };
        if path.is_ascii() {
            path.make_ascii_lowercase();
        } else {
            path = path.to_uppercase().to_lowercase().replace('\u{307}', "");
        }

        let mut segments = Vec::new();
        for segment in path.split(['?', '#']).next().unwrap_or_default().split(['/', '\\']) {
            match segment.split(';').next().unwrap_or_default().trim() {
                "" | "." => {}
                ".." => drop(segments.pop()),
                name => segments.push(name),
            }
        }
        Self(segments.join("/"))
    }

    /// All foldings of a path. [`FoldedPath::new`] decodes before it removes parameters, but servlet containers do the reverse,
    /// so to them `/a;%2Fx/b` is `/a/b`.
    pub fn all(path: &str) -> impl Iterator<Item = Self> + use<> {
        let without_parameters = (path.contains(';') && path.contains('%')).then(|| {
            let names =
                path.split('/').map(|segment| segment.split(';').next().unwrap_or_default());
            Self::new(&Vec::from_iter(names).join("/"))
        });
        std::iter::once(Self::new(path)).chain(without_parameters)
    }

    /// Its segments, with slashes between them.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a server may take it for `route`. Some ignore an ending such as `.json`.
    #[must_use]
    pub fn is(&self, route: &str) -> bool {
        let is_plain = !route.contains("//")
            && route.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
        let folded = (!is_plain).then(|| Self::new(route));
        let route = folded.as_ref().map_or(route.trim_matches('/'), Self::as_str);
        self.0.split_at_checked(route.len()).is_some_and(|(start, rest)| {
            start.eq_ignore_ascii_case(route)
                && (rest.is_empty() || rest.starts_with('.') && !rest.contains('/'))
        })
    }

    /// Whether it can be a callback in any app: one of Dapr's own paths, of its gRPC services, of a job or of an actor.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        match self.0.split_once('/') {
            Some(("dapr" | "job", _)) => true,
            Some(("actors", rest)) => rest.contains('/'),
            _ => self.0.starts_with("dapr.proto."),
        }
    }

    /// Whether a request for it has the very form of a callback. An app may have that handler before it has a job or hosts an actor.
    pub(crate) fn has_form_of_callback(&self, method: &http::Method) -> bool {
        match self.0.split_once('/') {
            Some(("job", _)) => !method.is_safe(),
            Some(("actors", rest)) => rest.split('/').skip(2).any(|segment| segment == "method"),
            _ => self.is_reserved(),
        }
    }
}

#[test]
fn every_spelling_of_a_route_is_that_route() {
    for path in [
        "/On/Kiosks",
        "//on//kiosks/",
        "/%6Fn/%256biosks",
        "/on;v=1/kiosks;x",
        "/on/kiosks.json",
        "/on/kiosks%20",
        "/on/x/%252e%252e/kiosks",
        "/on/%E2%84%AAiosk%C5%BF",
        "/on/k%C4%B0osks",
        "/on%5Ckiosks",
        "/on/kiosks%3Fa",
    ] {
        assert!(
            ["on/kiosks", "/on/Kiosks/", "/on/kiosks?x=1"]
                .iter()
                .all(|route| FoldedPath::new(path).is(route)),
            "{path}"
        );
    }
    for path in ["/on/kiosks/7", "/on/kiosks-2", "/on", "/x/on/kiosks"] {
        assert!(!FoldedPath::new(path).is("/on/kiosks"), "{path}");
    }

    let reserved = [
        "/DAPR/subscribe",
        "/job/a",
        "/actors/Cart/7",
        "/dapr.proto.runtime.v1.AppCallback/OnTopicEvent",
        "/jobs/1",
        "/job",
        "/actors/7",
    ];
    assert_eq!(
        reserved.map(|path| FoldedPath::new(path).is_reserved()),
        [true, true, true, true, false, false, false]
    );
}
