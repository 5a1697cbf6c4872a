"""Tests circles.py with small crates."""

import unittest

from circles import describe


def circles_in(**files: str) -> list[str]:
    """Returns the imports in the circles of a crate with the modules `a`, `b` and `c`. `a_x` stands for `a/x.rs`."""
    files = {"lib": "mod a; mod b; mod c;", **files}
    lines = describe({f"src/{name.replace('_', '/')}.rs": code for name, code in files.items()})
    return [line.strip().replace("src/", "") for line in lines if "->" in line]


class Circles(unittest.TestCase):
    def test_only_the_imports_within_a_circle_are_named(self) -> None:
        found = circles_in(a="use crate::{b::{B, C as D}, c::E};", b="fn f() { super::a::g() }", c="")
        self.assertEqual(found, ["a.rs -> b.rs: B, C", "b.rs -> a.rs: g"])

    def test_a_circle_may_be_long(self) -> None:
        self.assertEqual(len(circles_in(a="use crate::b::B;", b="use crate::c::*;", c="use crate::a::A;")), 3)

    def test_an_imported_module_is_followed(self) -> None:
        found = circles_in(a="use crate::b::{self as other}; const A: u8 = other::B;", b="use crate::a::A;")
        self.assertEqual(found, ["a.rs -> b.rs: B", "b.rs -> a.rs: A"])

    def test_a_re_export_hides_no_import(self) -> None:
        found = circles_in(lib="mod a; mod b; pub use a::A; pub use b::B;", a="use crate::B;", b="use super::A;")
        self.assertEqual(found, ["a.rs -> b.rs: B", "b.rs -> a.rs: A"])

    def test_a_circle_may_lead_through_an_inner_module(self) -> None:
        found = circles_in(a_mod="mod x; use x::X;", a_x="use crate::b::B;", b="use crate::a::A;")
        self.assertEqual(found, ["a/mod.rs -> a/x.rs: X", "a/x.rs -> b.rs: B", "b.rs -> a/mod.rs: A"])

    def test_a_module_may_use_the_one_that_contains_it(self) -> None:
        self.assertEqual(circles_in(a="mod x; use x::X;", a_x="use super::A;"), [])

    def test_comments_and_literals_import_nothing(self) -> None:
        text = '''/// [`crate::a::A`]\nconst B: (char, &str, &str) = ('"', "crate::a::A", r#"" crate::a::A "#);'''
        self.assertEqual(circles_in(a="use crate::b::B;", b=text), [])

    def test_tests_are_left_out_but_not_the_code_after_them(self) -> None:
        code = "#[cfg(test)] mod tests { fn f() {} use crate::a::T; } #[cfg(test)] mod more; use crate::a::A;"
        found = circles_in(a="use crate::b::B;", b=code, b_more="use crate::a::U;")
        self.assertEqual(found, ["a.rs -> b.rs: B", "b.rs -> a.rs: A"])


if __name__ == "__main__":
    unittest.main()
