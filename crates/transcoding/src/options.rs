//! Drops the custom options of a parsed file, so that the files which declare them are not needed.
//!
//! They are for generators of code, documentation and validators. Only `google.api.http` has an effect on a call.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
};

/// A macro, because each kind of declaration has a type of its own for its options.
macro_rules! keep_standard {
    ($declarations:expr) => {
        for declaration in $declarations {
            if let Some(options) = &mut declaration.options {
                options.uninterpreted_option.retain(|option| custom_name(option).is_none());
            }
        }
    };
}

pub(crate) fn drop_custom(file: &mut FileDescriptorProto) {
    keep_standard!([&mut *file]);
    keep_standard!(&mut file.extension);
    keep_standard!(&mut file.service);
    drop_within(&mut file.message_type, &mut file.enum_type);
    let package = file.package().to_owned();
    let methods = file.service.iter_mut().flat_map(|service| &mut service.method);
    for options in methods.filter_map(|method| method.options.as_mut()) {
        options
            .uninterpreted_option
            .retain(|option| custom_name(option).is_none_or(|name| means_http(name, &package)));
    }
}

fn drop_within(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto]) {
    keep_standard!(&mut *enums);
    keep_standard!(enums.iter_mut().flat_map(|declaration| &mut declaration.value));
    keep_standard!(&mut *messages);
    for message in messages {
        keep_standard!(&mut message.field);
        keep_standard!(&mut message.oneof_decl);
        keep_standard!(&mut message.extension);
        keep_standard!(&mut message.extension_range);
        drop_within(&mut message.nested_type, &mut message.enum_type);
    }
}

/// The name in parentheses.
fn custom_name(option: &UninterpretedOption) -> Option<&str> {
    option.name.first().filter(|part| part.is_extension).map(|part| part.name_part.as_str())
}

/// A misspelling counts too, so that the compiler refuses it. If it were dropped, the method would silently lose its path.
fn means_http(name: &str, package: &str) -> bool {
    let name = name.trim_start_matches('.').to_ascii_lowercase();
    let is_relative =
        package.split('.').next() == Some("google") && matches!(name.as_str(), "http" | "api.http");
    is_relative
        || name.starts_with("google.api.h")
        || (name.starts_with("goo") && name.ends_with(".http"))
}
