//! Rendering of `piko top`, for terminals of at least 40×10 characters.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Cell, Paragraph, Row, Table, Wrap};
use serde_json::Value;

use super::columns::{self, Column, display, fitting, number, rate};

/// Title and overview field of each tab, in the order of the keys 1 to 5.
const TABS: [(&str, &str); 5] = [
    ("Endpoints", "endpoints"),
    ("Nodes", "nodes"),
    ("Tunnels", "tunnels"),
    ("Errors", "errors"),
    ("Plugins", "plugins"),
];
const ERRORS_TAB: usize = 3;

/// A keyboard action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Key {
    Quit,
    Next,
    Previous,
    Tab(usize),
    Scroll(isize),
}

/// The UI state.
pub(super) struct Screen {
    url: String,
    overview: Value,
    /// The error of the last refresh, if it failed and the data is stale.
    problem: Option<String>,
    active_tab: usize,
    /// Number of rows scrolled off the top.
    scroll: usize,
    color: bool,
}

impl Screen {
    pub(super) fn new(url: &str, overview: Value, color: bool) -> Screen {
        let mut screen = Screen {
            url: url.to_owned(),
            overview: Value::Null,
            problem: None,
            active_tab: 0,
            scroll: 0,
            color,
        };
        screen.update(Ok(overview));
        screen
    }

    /// Applies the result of a refresh.
    pub(super) fn update(&mut self, result: anyhow::Result<Value>) {
        match result {
            Ok(overview) => {
                self.overview = overview;
                self.problem = None;
            }
            Err(error) => self.problem = Some(format!("stale data: {error:#}")),
        }
        let busiest = |name: &str, by: &str, overview: &mut Value| {
            if let Some(rows) = overview[name].as_array_mut() {
                rows.sort_by(|a, b| number(&b[by]).total_cmp(&number(&a[by])));
            }
        };
        busiest("endpoints", "per_s", &mut self.overview);
        busiest("tunnels", "inflight", &mut self.overview);
    }

    pub(super) fn press(&mut self, key: Key) {
        let to = match key {
            Key::Quit => return,
            Key::Next => (self.active_tab + 1) % TABS.len(),
            Key::Previous => (self.active_tab + TABS.len() - 1) % TABS.len(),
            Key::Tab(tab) => tab.min(TABS.len() - 1),
            Key::Scroll(by) => {
                let max = self.rows().len().saturating_sub(1);
                self.scroll = self.scroll.saturating_add_signed(by).min(max);
                return;
            }
        };
        self.active_tab = to;
        self.scroll = 0;
    }

    fn rows(&self) -> &[Value] {
        self.overview[TABS[self.active_tab].1].as_array().map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn draw(&self, frame: &mut Frame) {
        let parts = Layout::vertical([
            Constraint::Length(1),
            Constraint::Length(1),
            Constraint::Min(1),
            Constraint::Length(1),
        ]);
        let [head, tabs, body, footer] = parts.areas(frame.area());
        frame.render_widget(self.head(), head);
        frame.render_widget(self.tabs(tabs.width), tabs);
        match self.active_tab {
            _ if self.rows().is_empty() => frame.render_widget(Paragraph::new(self.empty_message()), body),
            ERRORS_TAB => self.errors(frame, body),
            0 => self.table(frame, body, columns::ENDPOINTS),
            1 => self.table(frame, body, columns::NODES),
            2 => self.table(frame, body, columns::TUNNELS),
            _ => self.table(frame, body, columns::PLUGINS),
        }
        frame.render_widget(self.footer(), footer);
    }

    fn head(&self) -> Line<'_> {
        let sum = |name: &str, by: &str| -> f64 {
            self.overview[name].as_array().into_iter().flatten().map(|item| number(&item[by])).sum()
        };
        let nodes = self.overview["nodes"].as_array().map_or(0, Vec::len);
        let noun = if nodes == 1 { "node" } else { "nodes" };
        let requests = rate(&sum("nodes", "per_s").into());
        let errors = sum("errors", "per_minute");
        let errors_style = if errors > 0.0 { self.bad() } else { Style::new() };
        Line::from(vec![
            Span::styled("piko", Style::new().add_modifier(Modifier::BOLD)),
            format!("  {nodes} {noun}  {requests} req/s  ").into(),
            Span::styled(format!("{} errors/min", rate(&errors.into())), errors_style),
            format!("  {}", self.url).into(),
        ])
    }

    /// The tab bar. If not all titles fit, inactive tabs show only their number.
    fn tabs(&self, room: u16) -> Line<'static> {
        let whole = TABS.iter().map(|(name, _)| name.len() + 3).sum::<usize>() <= usize::from(room);
        let tab = |(n, (name, _)): (usize, &(&'static str, &str))| {
            let chosen = n == self.active_tab;
            let text = if whole || chosen { format!("{} {name}", n + 1) } else { (n + 1).to_string() };
            let style = if chosen { Style::new().add_modifier(Modifier::REVERSED) } else { Style::new() };
            [Span::styled(text, style), Span::raw(" ")]
        };
        Line::from(TABS.iter().enumerate().flat_map(tab).collect::<Vec<_>>())
    }

    fn empty_message(&self) -> &'static str {
        match self.active_tab {
            0 => "No endpoints are registered. To start an agent:\npiko agent http my-endpoint 4000",
            2 => "No agent is connected.",
            ERRORS_TAB => "No request has failed.",
            4 => "No plugin is configured.",
            _ => "No node is known.",
        }
    }

    fn table(&self, frame: &mut Frame, area: Rect, columns: &'static [Column]) {
        let columns = fitting(columns, self.rows(), area.width);
        let widths = columns.iter().enumerate().map(|(n, (_, width))| match n {
            0 => Constraint::Min(*width),
            _ => Constraint::Length(*width),
        });
        let row = |item: &Value| {
            Row::new(columns.iter().map(|(column, width)| {
                let style = if (column.bad)(item) { self.bad() } else { Style::new() };
                Cell::new(column.cell(item, *width)).style(style)
            }))
        };
        let head = Row::new(columns.iter().map(|(column, _)| column.title));
        let head = head.style(Style::new().add_modifier(Modifier::BOLD));
        let rows = self.rows().iter().skip(self.scroll).take(area.height.into()).map(row);
        frame.render_widget(Table::new(rows, widths).header(head).column_spacing(1), area);
    }

    /// Draws each error code with its description and hint, which need several lines.
    fn errors(&self, frame: &mut Frame, area: Rect) {
        let entry = |item: &Value| {
            let style = if number(&item["per_minute"]) > 0.0 { self.bad() } else { Style::new() };
            let frequency =
                format!("  {}/min, {} since start", rate(&item["per_minute"]), display(&item["total"]));
            let code = Span::styled(display(&item["code"]), style.add_modifier(Modifier::BOLD));
            // Codes from a newer version have no description.
            let descriptions = ["means", "helps"].into_iter().filter_map(|name| item[name].as_str());
            let mut lines = vec![Line::from(vec![code, frequency.into()])];
            lines.extend(descriptions.map(|text| Line::from(text.to_owned())));
            lines
        };
        let lines: Vec<_> = self.rows().iter().skip(self.scroll).flat_map(entry).collect();
        frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), area);
    }

    fn footer(&self) -> Line<'_> {
        match &self.problem {
            Some(problem) => Line::styled(problem.as_str(), self.bad()),
            None => Line::from("Tab switch  \u{2191}\u{2193} scroll  q quit"),
        }
    }

    fn bad(&self) -> Style {
        if self.color { Style::new().fg(Color::Red) } else { Style::new().add_modifier(Modifier::BOLD) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use serde_json::json;

    use super::*;

    fn overview() -> Value {
        json!({
            "nodes": [
                { "id": "piko-1-abcdefg", "status": "active", "phase": "serving", "version": "0.2.0", "tunnels": 2,
                  "requests": 3, "per_s": 40.0, "links": ["piko-2-abcdefg"] },
                { "id": "piko-2-abcdefg", "status": "active", "phase": null, "version": null, "tunnels": null,
                  "requests": null, "per_s": 0.0, "links": [] },
            ],
            "endpoints": [
                { "endpoint": "quiet\u{1b}[2J", "upstreams": 0, "aside": 0, "per_s": 0.0, "failed_per_s": 0.0, "busy": 0.0,
                  "in_flight": 0, "nodes": [] },
                { "endpoint": "shop", "upstreams": 2, "aside": 1, "per_s": 40.0, "failed_per_s": 2.0, "busy": 0.5,
                  "in_flight": 3, "nodes": ["piko-1-abcdefg"] },
            ],
            "tunnels": [{ "id": 7, "agent": "agent-1", "addr": "10.0.0.1:1", "endpoints": ["shop"], "inflight": 3,
                          "rtt_ms": 1.25, "node": "piko-1-abcdefg" }],
            "errors": [{ "code": "service_refused", "total": 9, "per_minute": 120.0, "means": "m",
                         "helps": "is the service running? compare the port with the listener's addr" }],
            "plugins": [],
        })
    }

    fn drawn(screen: &Screen, width: u16, height: u16) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let cells = terminal.backend().buffer().content.chunks(width.into());
        cells
            .map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>().trim_end().to_owned())
            .collect()
    }

    #[test]
    fn the_busiest_endpoint_is_first_at_80_by_24() {
        let screen = Screen::new("http://localhost:8002", overview(), true);
        let lines = drawn(&screen, 80, 24);
        assert_eq!(lines[0], "piko  2 nodes  40 req/s  120 errors/min  http://localhost:8002");
        assert_eq!(lines[1], "1 Endpoints 2 Nodes 3 Tunnels 4 Errors 5 Plugins");
        assert!(lines[2].starts_with("ENDPOINT") && lines[2].contains("NODES"), "{lines:#?}");
        let shop: Vec<_> = lines[3].split_whitespace().collect();
        assert_eq!(shop, ["shop", "40", "2.0", "12", "ms", "2", "1", "3", "piko-1-abcdefg"]);
        assert!(lines[4].starts_with("quiet[2J"), "control characters are stripped: {:?}", lines[4]);
        assert_eq!(lines[23], "Tab switch  \u{2191}\u{2193} scroll  q quit");
    }

    #[test]
    fn endpoints_show_their_url_or_that_they_are_offline() {
        let long = format!("https://{}.example.com", "a".repeat(40));
        let overview = json!({
            "nodes": [{ "id": "piko-1" }],
            "endpoints": [
                { "endpoint": "web", "upstreams": 1, "aside": 0, "url": "http://my-endpoint.localhost:8000" },
                { "endpoint": "ssh", "upstreams": 1, "aside": 0, "url": null, "address": "example.com:2222" },
                { "endpoint": "long", "upstreams": 1, "aside": 0, "url": long },
                { "endpoint": "gone", "upstreams": 0, "aside": 0 },
            ],
        });
        let screen = Screen::new("http://localhost:8002", overview, false);
        let lines = drawn(&screen, 80, 24);
        assert!(lines[0].starts_with("piko  1 node  "), "{lines:#?}");
        assert!(lines[3].ends_with(" http://my-endpoint.localhost:8000"), "{lines:#?}");
        assert!(lines[4].ends_with(" example.com:2222"), "{lines:#?}");
        assert!(lines[5].ends_with("aaa…"), "{lines:#?}");
        assert!(lines[6].ends_with(" offline"), "{lines:#?}");
        assert!(drawn(&screen, 160, 24)[5].contains(&long));
    }

    #[test]
    fn every_tab_fits_40_by_10() {
        let mut screen = Screen::new("http://localhost:8002", overview(), false);
        let mut seen = Vec::new();
        for (tab, (name, _)) in TABS.iter().enumerate() {
            screen.press(Key::Tab(tab));
            let lines = drawn(&screen, 40, 10);
            assert!(lines[1].contains(name), "{lines:#?}");
            assert!(lines[9].contains("q quit"), "{lines:#?}");
            seen.push(lines[2..9].join("\n"));
        }
        assert!(seen[0].contains("shop") && seen[0].contains("FAIL/S"), "{}", seen[0]);
        assert!(seen[1].contains("no response") && seen[1].contains("serving"), "{}", seen[1]);
        assert!(seen[2].contains("agent-1") && seen[2].contains("1.2 ms"), "{}", seen[2]);
        assert!(seen[3].contains("service_refused") && seen[3].contains("listener's addr"), "{}", seen[3]);
        assert!(seen[4].contains("No plugin"), "{}", seen[4]);
    }

    #[test]
    fn failed_refresh_shows_error_and_keeps_data() {
        let mut screen = Screen::new("http://localhost:8002", overview(), true);
        screen.update(Err(anyhow::anyhow!("no response within 15s")));
        let lines = drawn(&screen, 80, 24);
        assert!(
            lines[3].starts_with("shop") && lines[23] == "stale data: no response within 15s",
            "{lines:#?}"
        );
        screen.update(Ok(overview()));
        assert!(drawn(&screen, 80, 24)[23].contains("q quit"));
        screen.press(Key::Scroll(1));
        assert!(drawn(&screen, 80, 24)[3].starts_with("quiet"));
        screen.press(Key::Scroll(10));
        screen.press(Key::Scroll(-20));
        assert!(drawn(&screen, 80, 24)[3].starts_with("shop"));
    }
}
