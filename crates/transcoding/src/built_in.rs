//! The imports that need no file on disk: the well-known types, and Google's common messages.

use protox::{
    Error,
    file::{File, FileResolver, GoogleFileResolver},
};

macro_rules! with_sources {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../proto/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = with_sources![
    "google/api/annotations.proto",
    "google/api/field_behavior.proto",
    "google/api/http.proto",
    "google/api/httpbody.proto",
    "google/longrunning/operations.proto",
    "google/rpc/code.proto",
    "google/rpc/error_details.proto",
    "google/rpc/status.proto",
    "google/type/calendar_period.proto",
    "google/type/color.proto",
    "google/type/date.proto",
    "google/type/datetime.proto",
    "google/type/dayofweek.proto",
    "google/type/decimal.proto",
    "google/type/expr.proto",
    "google/type/fraction.proto",
    "google/type/interval.proto",
    "google/type/latlng.proto",
    "google/type/localized_text.proto",
    "google/type/money.proto",
    "google/type/month.proto",
    "google/type/phone_number.proto",
    "google/type/postal_address.proto",
    "google/type/quaternion.proto",
    "google/type/timeofday.proto",
];

pub(crate) fn open(name: &str) -> Result<File, Error> {
    match FILES.iter().find(|(known, _)| *known == name) {
        Some((_, text)) => File::from_source(name, text),
        None => GoogleFileResolver::new().open_file(name),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn all_compile_together() {
        let mut compiler = protox::Compiler::new(["proto"]).unwrap();
        compiler.open_files(super::FILES.iter().map(|(name, _)| name)).unwrap();
    }
}
