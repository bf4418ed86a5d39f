//! Positions of keys in a text, for errors that are found after parsing.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use crate::keys;

/// A position in a text. Line and column start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The line.
    pub line: usize,
    /// The column.
    pub column: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// The keys and list items of a text, by indentation. Whatever is inside `{…}` on one line has the position of its
/// parent. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct LineIndex(Arc<HashMap<(Id, Step), Entry>>);

/// Identifies a key or an item. The root is 0.
type Id = usize;

#[derive(PartialEq, Eq, Hash)]
enum Step {
    Key(Box<str>),
    Item(usize),
}

struct Entry {
    id: Id,
    position: Position,
    duplicate: Option<Position>,
}

/// How far a path leads into a text.
struct Reached<'i> {
    /// The last entry on the path, unless the text has none of it.
    entry: Option<&'i Entry>,
    /// The number of bytes at the end of the path that the text has no entries for.
    unmatched: usize,
}

/// A key or an item whose children may still follow.
struct Open {
    id: Id,
    column: usize,
    is_item: bool,
    items: usize,
}

impl LineIndex {
    pub(crate) fn of(text: &str) -> LineIndex {
        let mut entries: HashMap<(Id, Step), Entry> = HashMap::new();
        let mut open: Vec<Open> = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let mut rest = line.trim_start();
            loop {
                let column = line.len() - rest.len();
                let item = rest.strip_prefix("- ").or((rest == "-").then_some("")).map(str::trim_start);
                let name = key_name(rest);
                if item.is_none() && name.is_none() {
                    break;
                }
                // The dashes of a list may be as far left as its key.
                let is_closed = |top: &mut Open| {
                    top.column > column || top.column == column && (top.is_item || item.is_none())
                };
                while open.pop_if(is_closed).is_some() {}
                let step = match (item, open.last_mut()) {
                    (Some(_), Some(list)) => {
                        list.items += 1;
                        Step::Item(list.items - 1)
                    }
                    _ => Step::Key(name.unwrap_or_default().into()),
                };
                let content = item.filter(|item| !item.is_empty()).unwrap_or(rest);
                let position = Position { line: number, column: line.len() - content.len() + 1 };
                let parent = open.last().map_or(0, |top| top.id);
                let id = entries.len() + 1;
                let entry = entries.entry((parent, step)).and_modify(|entry| {
                    entry.duplicate.get_or_insert(position);
                });
                let id = entry.or_insert(Entry { id, position, duplicate: None }).id;
                open.push(Open { id, column, is_item: item.is_some(), items: 0 });
                let Some(item) = item else { break };
                rest = item;
            }
        }
        LineIndex(Arc::new(entries))
    }

    /// The position of a key such as `plugins[1].path`, or of its closest parent that has one.
    pub(crate) fn nearest(&self, path: &str) -> Option<Position> {
        self.follow(None, path).entry.map(|entry| entry.position)
    }

    /// Like [`Self::nearest`], but uses the old spelling if `renamed` has the key.
    pub(crate) fn nearest_spelling(&self, path: &str, renamed: &[(&str, &str)]) -> Option<Position> {
        self.nearest(renamed.iter().find(|(_, current)| *current == path).map_or(path, |(old, _)| old))
    }

    /// The second position of a key that is written twice.
    pub(crate) fn duplicate(&self, path: &str) -> Option<Position> {
        let reached = self.follow(None, path);
        if reached.unmatched == 0 { reached.entry?.duplicate } else { None }
    }

    /// Follows a path from `parent`, or from the root, as far as the text has it.
    fn follow<'i>(&'i self, parent: Option<&'i Entry>, path: &str) -> Reached<'i> {
        let mut farthest = Reached { entry: parent, unmatched: path.len() };
        for (first, rest) in keys::splits(path) {
            let reached = self.follow_split(parent, first, rest);
            if let Some(reached) = reached
                && reached.unmatched < farthest.unmatched
            {
                farthest = reached;
            }
        }
        farthest
    }

    /// Follows one of a path's [`keys::splits`]. Returns `None` if `parent` has no key of that name.
    fn follow_split(&self, parent: Option<&Entry>, first: &str, rest: Option<&str>) -> Option<Reached<'_>> {
        let (name, index) = keys::part(first);
        let mut entry = self.0.get(&(parent.map_or(0, |entry| entry.id), Step::Key(name.into())))?;
        if let Some(index) = index {
            let Some(item) = self.0.get(&(entry.id, Step::Item(index))) else {
                let unmatched = first.len() - name.len() + rest.map_or(0, str::len);
                return Some(Reached { entry: Some(entry), unmatched });
            };
            entry = item;
        }
        match rest {
            Some(rest) => Some(self.follow(Some(entry), rest)),
            None => Some(Reached { entry: Some(entry), unmatched: 0 }),
        }
    }
}

/// The key that a line's content starts with.
fn key_name(content: &str) -> Option<&str> {
    match content.chars().next()? {
        '#' | '{' | '[' => None,
        '-' if content.starts_with("- ") => None,
        quote @ ('"' | '\'') => {
            content[1..].split_once(quote).filter(|(_, rest)| rest.starts_with(':')).map(|(name, _)| name)
        }
        _ => content.split_once(':').map(|(name, _)| name.trim_end()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position_of_key(text: &str, path: &str) -> Option<Position> {
        LineIndex::of(text).nearest(path)
    }

    #[test]
    fn the_line_of_a_key_is_that_of_its_own_section() {
        let text = "\
# bind_addr: no key
proxy:
  bind_addr: a
  http:
    timeout: 1s
upstream: {bind_addr: b}

plugins:
  - name: x
    path: p
  - path: q
    name: y
    config:
      - path: r
admin:
  bind_addr: c
lists:
- a: 1
- b: 2
";
        for (path, line) in [
            ("proxy.bind_addr", 3),
            ("proxy.http.timeout", 5),
            ("proxy.http.missing", 4),
            ("upstream.bind_addr", 6),
            ("plugins[0].path", 10),
            ("plugins[1].path", 11),
            ("plugins[1].name", 12),
            ("plugins[1].config[0].path", 14),
            ("plugins[1].missing", 11),
            ("plugins[7].path", 8),
            ("admin.bind_addr", 16),
            ("lists[1].b", 19),
        ] {
            assert_eq!(position_of_key(text, path).map(|position| position.line), Some(line), "{path}");
        }
        assert_eq!(position_of_key(text, "nowhere.at.all"), None);
        assert_eq!(position_of_key("a:\n  log: 1\nlog: 2\n", "log").map(|position| position.line), Some(3));
        let twice = "a:\n  b: 1\n  c: {b: 1}\n  b: 2\nb: 3\n";
        assert_eq!(LineIndex::of(twice).duplicate("a.b"), Some(Position { line: 4, column: 3 }));
        assert_eq!(LineIndex::of(twice).duplicate("b"), None);
        let json = "{\n  \"a\": {\n    \"b\": 1\n  }\n}\n";
        assert_eq!(position_of_key(json, "a.b"), Some(Position { line: 3, column: 5 }));
        assert_eq!(position_of_key(text, "plugins[1].name"), Some(Position { line: 12, column: 5 }));
    }
}
