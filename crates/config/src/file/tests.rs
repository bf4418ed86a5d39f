//! Tests of YAML input: anchors, merge keys, line endings, byte order marks, and empty or very large files.

use piko_units::{ConfigSpec, Invalid};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{check_all, check_file};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Root {
    level: String,
    items: Vec<Item>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Item {
    name: String,
    port: u16,
    limits: Vec<u32>,
}

impl ConfigSpec for Root {
    fn validate(&self) -> Result<(), Invalid> {
        match self.items.iter().position(|item| item.name == "bad") {
            Some(at) => Err(Invalid::new(format!("items[{at}].name"), "is bad")),
            None => Ok(()),
        }
    }
}

/// Returns the configuration, or all errors without the file name.
fn read(text: impl AsRef<[u8]>) -> Result<Root, Vec<String>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let start = format!("config: {}:", file.path().display());
    let checked = check_all::<Root>(file.path(), true);
    let errors = checked.errors.iter().map(|error| error.to_string().replacen(&start, "", 1));
    let errors: Vec<_> = errors.collect();
    assert_eq!(
        check_file::<Root>(file.path(), true).is_ok(),
        errors.is_empty(),
        "startup must agree with the check: {errors:?}"
    );
    if errors.is_empty() { Ok(checked.config.unwrap()) } else { Err(errors) }
}

fn item(name: &str, port: u16, limits: &[u32]) -> Item {
    Item { name: name.into(), port, limits: limits.into() }
}

const MERGED: &str = "\
items:
  - &web {name: web, port: 80, limits: &few [1, 2]}
  - &more
    <<: *web
    name: more
  - {<<: [*more, *web], port: 82}
  - name: last
    limits: *few
";

#[test]
fn expands_anchors_and_merge_keys() {
    let items = [
        item("web", 80, &[1, 2]),
        item("more", 80, &[1, 2]),
        item("more", 82, &[1, 2]),
        item("last", 0, &[1, 2]),
    ];
    assert_eq!(read(MERGED).unwrap().items, items);
    assert_eq!(read(MERGED.replace("port: 80", "port: ${PIKO_TEST_NONE:80}")).unwrap().items, items);
}

#[test]
fn errors_near_merge_keys_have_positions() {
    let errors = |from: &str, to: &str| read(MERGED.replace(from, to)).unwrap_err();
    assert_eq!(errors("name: last", "nmae: last"), ["7:5: items[3].nmae: unknown key; did you mean `name`?"]);
    assert_eq!(errors("    name: more", "    name: bad")[0], "5:5: items[1].name: is bad");
    let expected = "4:5: items[1].<<: expected an alias of a mapping, such as `<<: *web` for `&web`";
    assert_eq!(errors("<<: *web", "<<: web"), [expected]);
    assert!(errors("<<: *web", "<<: *wbe")[0].starts_with("4:9: not valid YAML: unknown anchor"));
}

#[test]
fn ignores_line_endings_and_byte_order_mark() {
    let windows = format!("\u{FEFF}level: high\n{MERGED}").replace('\n', "\r\n");
    assert_eq!(read(&windows).unwrap(), Root { level: "high".into(), ..read(MERGED).unwrap() });
    let errors = read(windows.replace("name: last", "name: bad")).unwrap_err();
    assert_eq!(errors, ["8:5: items[3].name: is bad"]);
    for empty in ["", "\u{FEFF}", "\r\n", "# nothing\n", "---\n", "{}\n"] {
        assert_eq!(read(empty).unwrap(), Root::default(), "{empty:?}");
    }
}

#[test]
fn large_file_is_checked_quickly() {
    let mut text = String::from("items:\n");
    while text.len() < 1 << 20 {
        text.push_str("  - name: web-${PIKO_TEST_NONE}\n    port: ${PIKO_TEST_PORT:80}\n");
    }
    let line = text.lines().count() + 2;
    let errors = read(text + "  - name: x\n    port: many\n").unwrap_err();
    assert!(errors[0].starts_with(&format!("{line}:5: items[")), "{errors:?}");
}

#[test]
fn numbers_keep_their_spelling_where_a_key_takes_text() {
    for name in ["1001", "007", "1.10", "0x1F", "1e3", "+49", "True", "no", "89014103211118510720123"] {
        let root = read(format!("items: [{{name: {name}, port: 0x50}}]")).unwrap();
        assert_eq!(root.items, [item(name, 80, &[])]);
    }
}

#[test]
fn input_beyond_a_limit_is_refused_with_that_limit() {
    let aliases = |value: &str, times: usize| format!("a: &a {value}\nb: [{}]", "*a,".repeat(times));
    let keys: String = (0..=50_000).map(|n| format!("k{n}: a\n")).collect();
    for (text, limit) in [
        ("#".repeat((16 << 20) + 1), "16 MiB"),
        (format!("a: {}{}", "[".repeat(100_000), "]".repeat(100_000)), "64 levels"),
        (format!("{}a", "- ".repeat(65)), "64 levels"),
        (aliases(&"x".repeat(1 << 16), 600), "32 MiB"),
        (aliases(&format!("[{}]", "a,".repeat(1000)), 600), "500000 values"),
        (keys, "50000 keys"),
    ] {
        let errors = read(text).unwrap_err();
        assert!(errors.len() == 1 && errors[0].contains(limit), "{limit}: {errors:?}");
    }
}
