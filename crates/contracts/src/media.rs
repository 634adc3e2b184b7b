//! Media types, and which of those in a document describes a given one.

pub(crate) const FORM: &str = "application/x-www-form-urlencoded";

/// Type and subtype, and the parameters other than `charset`, of a media type in lower case.
fn split(media: &str) -> (&str, Vec<String>) {
    let mut pieces = media.split(';').map(str::trim);
    let essence = pieces.next().unwrap_or_default();
    let parameters = pieces.filter(|piece| !piece.is_empty() && !piece.starts_with("charset"));
    (essence, parameters.map(|parameter| parameter.replace(['"', ' '], "")).collect())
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
    let contradicts = wanted.iter().any(|parameter| {
        !given.contains(parameter) && given.iter().any(|to| name(to) == name(parameter))
    });
    let shared = wanted.iter().filter(|parameter| given.contains(parameter)).count();
    let length = if range.contains('*') { range.len() } else { usize::MAX };
    (fits && !contradicts).then_some((length, 2 * shared + usize::from(shared == wanted.len())))
}

/// The entry of `content` that describes `media` most closely.
pub(crate) fn best<'a, T>(content: &'a [(String, T)], media: &str) -> Option<&'a (String, T)> {
    let ranked = content.iter().filter_map(|entry| {
        let (range, _) = entry;
        let rank = (closeness(range, media)?, range == media);
        Some((rank, entry))
    });
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, entry)| entry)
}
