//! Media types, and which of those in a document describes a given one.

pub(crate) const FORM: &str = "application/x-www-form-urlencoded";

/// Type and subtype, and the parameters other than `charset`, of a media type in lower case.
fn split(media: &str) -> (&str, Vec<String>) {
    let mut pieces = media.split(';').map(str::trim);
    let essence = pieces.next().unwrap_or_default();
    let parameters = pieces.filter(|it| !it.is_empty() && !it.starts_with("charset"));
    (essence, parameters.map(|it| it.replace(['"', ' '], "")).collect())
}

pub(crate) fn is_json(media: &str) -> bool {
    let (essence, _) = split(media);
    essence == "application/json" || essence.ends_with("+json")
}

/// How closely `range` describes `media`, if it does at all.
pub(crate) fn closeness(range: &str, media: &str) -> Option<(usize, usize)> {
    let (range, wanted) = split(range);
    let (media, given) = split(media);
    let fits = match range.split_once('*') {
        Some((start, end)) => range == "*/*" || (media.starts_with(start) && media.ends_with(end)),
        None => range == media,
    };
    let name = |parameter: &str| parameter.split('=').next().map(str::to_owned);
    let contradicts =
        wanted.iter().any(|it| !given.contains(it) && given.iter().any(|to| name(to) == name(it)));
    let shared = wanted.iter().filter(|it| given.contains(it)).count();
    let length = if range.contains('*') { range.len() } else { usize::MAX };
    (fits && !contradicts).then_some((length, 2 * shared + usize::from(shared == wanted.len())))
}

/// The entry of `content` that describes `media` most closely.
pub(crate) fn best<'a, T>(content: &'a [(String, T)], media: &str) -> Option<&'a (String, T)> {
    let fitting =
        content.iter().filter_map(|it| Some(((closeness(&it.0, media)?, it.0 == media), it)));
    fitting.max_by_key(|it| it.0).map(|it| it.1)
}
