//! What counts as a circle.

use super::{check, find, title};
use crate::tree::Tree;

/// The circles of a crate in which `b` depends on `a`, with more code in its root, in `a` and in `b`.
fn circles(root: &str, a: &str, b: &str) -> Vec<String> {
    let tree = Tree::of(&[
        ("crates/k/src/lib.rs", &format!("mod a; mod b; {root}")),
        ("crates/k/src/a.rs", &format!("pub struct A; {a}")),
        ("crates/k/src/b/mod.rs", &format!("use crate::a::A; pub struct B; pub mod deep; {b}")),
        ("crates/k/src/b/deep.rs", "pub fn deep() {}"),
    ]);
    find(&tree).iter().map(title).collect()
}

#[test]
fn every_way_of_naming_an_item_is_a_dependency() {
    for (root, a, b) in [
        ("", "use crate::b::B;", ""),
        ("", "use super::{b::{deep::deep as other}};", ""),
        ("", "use crate::b::{self as c}; fn f() { c::deep::deep() }", ""),
        ("", "use crate::b::*; fn f(_: B) {}", ""),
        ("", "use crate::b::Trait as _;", "pub trait Trait {}"),
        ("", "fn f() { g(0..crate::b::MADE_BY_MACRO) }", ""),
        ("", "mod inner { fn f() { super::super::b::deep::deep() } }", ""),
        ("", "pub use crate::b::B; fn f(_: B) {}", ""),
        ("", "#[cfg(not(test))] use crate::b::B;", ""),
        ("", "#[cfg(any(test, feature = \"f\"))] use crate::b::B;", ""),
        ("", "struct S { #[cfg(test)] a: u8, b: crate::b::B }", ""),
        ("", "#[cfg(test)] mod tests {} use crate::b::B;", ""),
        ("", "fn f() { crate::m!() }", "#[macro_export] macro_rules! m { () => {} }"),
        ("pub use b::B as Renamed;", "use crate::Renamed;", ""),
        ("use b::deep::deep;", "use super::*; fn f() { deep() }", ""),
        ("type Alias = b::B;", "use crate::Alias;", ""),
        ("mod c { pub use crate::b::B; }", "use crate::c::B;", ""),
    ] {
        assert_eq!(circles(root, a, b), ["k: a b"], "{root} {a} {b}");
    }
}

#[test]
fn tests_text_and_unused_reexports_are_no_dependency() {
    for (root, a) in [
        ("", "/// [`crate::b::B`]\nconst C: &str = \"crate::b::B\";"),
        ("", "#[cfg(test)] mod tests { use crate::b::B; }"),
        ("", "#[cfg(all(unix, test))] use crate::{a::A, b::B};"),
        ("", "#[cfg(test)] #[inline] pub(crate) fn f<T, U>() { crate::b::deep::deep() }"),
        ("", "mod tests { #![cfg(test)] fn f() {} use crate::b::B; }"),
        ("", "pub use crate::b::B;"),
        ("", "use b::B; use log::log; fn f() { log(b::B) }"),
        ("pub struct Whole(a::A, b::B);", "use crate::Whole;"),
        ("pub use other::Thing;", "use crate::Thing;"),
    ] {
        assert!(circles(root, a, "").is_empty(), "{root} {a}");
    }
}

#[test]
fn a_method_belongs_to_the_module_of_its_impl() {
    let root = "pub struct Whole<T>(T);";
    let b = "impl<T: Fn() -> u8> crate::Whole<T> { pub fn in_b(&self) {} }";
    for a in [
        "impl<T> Whole<T> { fn f(self: &Arc<Self>) { self.in_b() } }",
        "impl Drop for Whole<u8> { fn drop(&mut self) { Self::in_b(self) } }",
        "fn f(whole: &'static Arc<Whole<u8>>) { whole.in_b() }",
        "fn f() { g(Whole::in_b) }",
    ] {
        assert_eq!(circles(root, &format!("use super::Whole; {a}"), b), ["k: a b"], "{a}");
    }

    for a in [
        "impl A { fn f(&self) { self.in_b() } }",
        "impl<T> Whole<T> { fn f(&self) { self.0.in_b(); self.in_b = 1; } }",
        "fn f(whole: &Whole<u8>) { let whole = other(); whole.in_b() }",
        "fn f(whole: &Whole<u8>) {} fn g(whole: &A) { whole.in_b() }",
    ] {
        assert!(circles(root, &format!("use super::Whole; {a}"), b).is_empty(), "{a}");
    }
}

/// A crate whose module `p` has the children `a` to `d`, with dependencies such as `"ab"` for that of `a` on `b`.
fn tree(edges: &[&str]) -> Tree {
    let module = |name: &str| {
        let targets = edges.iter().filter_map(|edge| edge.strip_prefix(name));
        let imports = Vec::from_iter(targets.map(|to| format!("use super::{to}::Item as _;")));
        format!("mod {name} {{ {} }}", imports.join(" "))
    };
    let parent = ["a", "b", "c", "d"].map(module).join("\n");
    Tree::of(&[("crates/k/src/lib.rs", "mod p;"), ("crates/k/src/p.rs", &parent)])
}

#[test]
fn a_circle_is_refused_with_the_imports_that_form_it() {
    assert!(check(&tree(&["ab", "bc", "da"])).is_empty());

    let [finding] = &check(&tree(&["ab", "bc", "ca", "da"]))[..] else {
        panic!("one finding is expected")
    };
    assert!(finding.contains("k::p: a b c\n"), "{finding}");
    assert!(finding.contains("crates/k/src/p.rs:2 super::c::Item"), "{finding}");
    assert!(finding.contains("c -> a") && !finding.contains("d -> a"), "{finding}");
}
