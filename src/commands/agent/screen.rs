//! The agent's terminal output: connection state and where its endpoints are reachable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use piko_agent::config::{ResolvedListener, ServiceAddr};
use piko_agent::{Event, Public};
use qrcode::QrCode;
use qrcode::render::unicode::Dense1x2;
use url::Url;

/// Printed on the first Ctrl-C.
pub(super) const SHUTTING_DOWN: &str =
    "\nShutting down after in-flight requests finish. Press Ctrl-C again to exit immediately.\n";

/// Renders agent events for a terminal.
pub(super) struct Screen {
    pub(super) lines: Vec<Line>,
    /// The connect URL, in a form that is safe to display.
    url: String,
    /// The inspector's listen address.
    inspector: Option<SocketAddr>,
    /// Whether to also show the first listener's URL as a QR code.
    qr: bool,
    /// `connect.tenant_id`, which clients of a shared URL must name too.
    pub(super) tenant: String,
}

/// The displayed details of a listener.
pub(super) struct Line {
    endpoint: String,
    service: String,
    tcp: bool,
    udp: bool,
    /// If clients name the address, a port that they may name.
    destination_port: Option<u16>,
    has_password: bool,
}

impl Line {
    pub(super) fn new(listener: &ResolvedListener) -> Line {
        let tcp = matches!(listener.service, ServiceAddr::Tcp(_));
        let service = match listener.directory() {
            Some(directory) => directory.components().as_path().display().to_string(),
            None => listener.shown_addr(),
        };
        Line {
            endpoint: listener.endpoint.to_string(),
            service,
            tcp,
            udp: listener.udp,
            destination_port: listener
                .destinations()
                .first()
                .map(|destination| first_port(destination).unwrap_or(80)),
            has_password: listener.basic_auth.is_some(),
        }
    }

    /// The client's command, given the endpoint's own URL or the one that endpoints share.
    fn command(&self, url: Option<&str>, proxy: Option<&str>) -> Option<String> {
        // Clients cannot name a wildcard.
        let endpoint = self.endpoint.replace('*', "any");
        Some(match (self.tcp, self.destination_port, url) {
            (true, Some(_), _) => format!("piko forward proxy 1080 {endpoint} --connect.url {}", proxy?),
            (true, None, _) => {
                let protocol = if self.udp { "udp" } else { "tcp" };
                let port = if self.service.ends_with(":9000") { 9001 } else { 9000 };
                format!("piko forward {protocol} 127.0.0.1:{port} {endpoint} --connect.url {}", proxy?)
            }
            (false, Some(port), _) => format!("curl {}", url?.replacen("://", &format!("://{port}--"), 1)),
            (false, None, Some(url)) => format!("curl {url}"),
            (false, None, None) => format!("curl {} -H \"x-piko-endpoint: {endpoint}\"", proxy?),
        })
    }

    /// The endpoint's URL, as clients must write it.
    fn with_port(&self, url: String) -> String {
        if self.destination_port.is_some() { url.replacen("://", "://PORT--", 1) } else { url }
    }
}

impl Screen {
    pub(super) fn new(lines: Vec<Line>, url: String, inspector: Option<SocketAddr>, qr: bool) -> Screen {
        Screen { lines, url, inspector, qr, tenant: String::new() }
    }

    /// Renders an event. `is_repeat` omits the listeners, which were printed when the first tunnel opened.
    pub(super) fn render(&self, event: &Event, is_repeat: bool) -> String {
        let url = &self.url;
        match event {
            Event::Connected { node_id, .. } if is_repeat => format!("Connected to {url} (node {node_id})\n"),
            Event::Connected { node_id, public } => {
                let served: String = self.lines.iter().map(|line| self.served(line, public)).collect();
                let first = self.lines.first();
                let example_command = first
                    .and_then(|line| self.example(line, public.get(&line.endpoint)?))
                    .unwrap_or_default();
                let inspector = self.inspector.map(|addr| format!("\nInspector: http://{addr}\n"));
                let inspector = inspector.unwrap_or_default();
                let qr_code = match first {
                    Some(line) if self.qr => qr_code(line, public),
                    _ => String::new(),
                };
                format!(
                    "\nConnected to {url} (node {node_id})\n\n{served}{qr_code}{inspector}{example_command}"
                )
            }
            Event::Failed { reason, tries, pause } => {
                format!(
                    "Not connected: {reason}\n  attempt {tries} failed; retrying in {}\n",
                    format_delay(*pause)
                )
            }
            Event::Disconnected { reason } => format!("Disconnected ({reason}); reconnecting\n"),
        }
    }

    fn served(&self, line: &Line, public: &BTreeMap<String, Public>) -> String {
        let Line { endpoint, service, .. } = line;
        let Public { url, address, hosts, refused, no_url, .. } =
            public.get(endpoint).cloned().unwrap_or_default();
        if let Some(reason) = refused {
            return format!("  {endpoint} refused: {reason}\n");
        }
        let no_url = match no_url {
            Some(reason) if address.is_none() && hosts.is_empty() => format!("    No URL: {reason}\n"),
            _ => String::new(),
        };
        let url = url.map(|url| line.with_port(url));
        let scheme = if line.udp { "udp" } else { "tcp" };
        let address = address.map(|address| match address.starts_with(':') {
            true => format!("{scheme}://{}{address}", self.host()),
            false => format!("{scheme}://{address}"),
        });
        // The node builds the URL from one of the hosts.
        let in_url = url.as_deref().and_then(|url| Url::parse(url).ok()?.host_str().map(str::to_owned));
        let hosts = hosts.into_iter().filter(|host| Some(host) != in_url.as_ref());
        let names = std::iter::once(url.unwrap_or_else(|| endpoint.clone())).chain(hosts).chain(address);
        names.fold(String::new(), |all, name| format!("{all}  {name} → {service}\n")) + no_url.as_str()
    }

    /// The host of the connect URL.
    fn host(&self) -> String {
        let host = Url::parse(&self.url).ok().and_then(|url| url.host().map(|host| host.to_string()));
        host.unwrap_or_else(|| "localhost".to_owned())
    }

    /// A command that reaches the listener. Notes have their own lines, so that the command can be pasted.
    fn example(&self, line: &Line, public: &Public) -> Option<String> {
        if public.refused.is_some() {
            return None;
        }
        if let Some(address) = &public.address {
            if line.udp || !line.service.ends_with(":22") {
                return None;
            }
            let (host, port) = address.rsplit_once(':')?;
            let host = if host.is_empty() { self.host() } else { host.to_owned() };
            let is_plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c));
            if !is_plain {
                return None;
            }
            let port: u16 = port.parse().ok()?;
            return Some(format!("\nTry: ssh -p {port} {}\n\n", host.trim_matches(['[', ']'])));
        }
        // Older nodes report neither a URL nor a reason.
        let is_guess = public.url.is_none() && public.proxy.is_none() && public.no_url.is_none();
        let guess =
            (is_guess && self.url.starts_with("http:")).then(|| format!("http://{}:8000", self.host()));
        let mut lines =
            vec![line.command(public.url.as_deref(), public.proxy.as_deref().or(guess.as_deref()))?];
        match (self.tenant.as_str(), &public.url) {
            ("", _) | (_, Some(_)) => {}
            (tenant, None) if line.tcp => lines[0].extend([" --connect.tenant-id ", tenant]),
            (tenant, None) => lines[0].extend([" -H \"x-piko-tenant-id: ", tenant, "\""]),
        }
        let notes = [
            (is_guess, "This assumes that the node's proxy port is 8000."),
            (line.has_password, "Add -u USER to enter the password."),
            (
                public.needs_credentials && line.tcp,
                "The node checks clients: if it requires a token, add --connect.token-file.",
            ),
            (public.needs_credentials && !line.tcp, "The node checks clients: add your credentials."),
        ];
        lines.extend(notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()));
        Some(format!("\nTry: {}\n\n", lines.join("\n     ")))
    }
}

/// The part of a node's response that all nodes agree on. The listeners are printed again when it changes.
pub(super) fn grants(public: &BTreeMap<String, Public>) -> Vec<(Option<String>, bool)> {
    let port = |public: &Public| Some(public.address.as_ref()?.rsplit(':').next()?.to_owned());
    public.values().map(|public| (port(public), public.refused.is_some())).collect()
}

/// The first port of a destination such as `localhost:3000-3999`.
fn first_port(destination: &str) -> Option<u16> {
    destination.rsplit(':').next()?.split(['-', ',']).next()?.parse().ok()
}

/// The public URL of a listener as a QR code.
fn qr_code(line: &Line, public: &BTreeMap<String, Public>) -> String {
    let url = public.get(&line.endpoint).and_then(|public| public.url.as_ref());
    match url.and_then(|url| QrCode::new(url).ok()) {
        // Force black on white: some cameras cannot read inverted codes.
        Some(code) => {
            let lines = code.render::<Dense1x2>().build();
            lines.lines().fold("\n".to_owned(), |all, line| all + "  \x1b[30;107m" + line + "\x1b[0m\n")
        }
        None => "\nNo QR code: the endpoint has no URL.\n".to_owned(),
    }
}

/// Formats a delay in milliseconds or seconds.
fn format_delay(pause: Duration) -> String {
    match pause.as_secs_f64() {
        seconds if seconds < 0.95 => format!("{} ms", pause.as_millis()),
        seconds => format!("{seconds:.1} s"),
    }
}

#[cfg(test)]
mod tests {
    use piko_agent::NodeId;

    use super::*;

    fn screen(tcp: bool, url: &str) -> Screen {
        let line = Line {
            endpoint: "db".into(),
            service: "localhost:1".into(),
            tcp,
            udp: false,
            destination_port: None,
            has_password: false,
        };
        Screen::new(vec![line], url.into(), None, false)
    }

    fn connected(public: Public) -> Event {
        Event::Connected { node_id: NodeId::unnamed(), public: BTreeMap::from([("db".into(), public)]) }
    }

    /// An agent opens two tunnels, but must list its listeners only once.
    #[test]
    fn lists_listeners_once() {
        let screen = screen(false, "http://localhost:8001");
        let output = |is_repeat| screen.render(&connected(Public::default()), is_repeat);
        assert!(output(false).contains("  db → localhost:1\n\nTry: curl "), "{}", output(false));
        assert_eq!(output(true), "Connected to http://localhost:8001 (node unnamed)\n");
    }

    #[test]
    fn a_command_for_a_shared_url_names_the_tenant() {
        for (tcp, end) in [(true, "--connect.tenant-id acme\n"), (false, "x-piko-tenant-id: acme\"\n")] {
            let screen = Screen { tenant: "acme".into(), ..screen(tcp, "http://gateway:8001") };
            assert!(screen.render(&connected(Public::default()), false).contains(end));
        }
    }

    #[test]
    fn shows_public_address_or_refusal() {
        let output = |public| screen(true, "http://gateway:8001").render(&connected(public), false);
        let granted = output(Public { address: Some(":15432".into()), ..Public::default() });
        assert!(
            granted.contains("  tcp://gateway:15432 → localhost:1\n") && !granted.contains("Try: "),
            "{granted}"
        );
        let refused = output(Public { refused: Some("port 1 is in use".into()), ..Public::default() });
        assert!(refused.contains("  db refused: port 1 is in use\n"), "{refused}");
    }

    #[test]
    fn shows_inspector_address() {
        let mut screen = screen(false, "http://localhost:8001");
        screen.inspector = Some(([127, 0, 0, 1], 4041).into());
        let output = screen.render(&connected(Public::default()), false);
        assert!(output.contains("localhost:1\n\nInspector: http://127.0.0.1:4041\n\nTry: "), "{output}");
    }

    #[test]
    fn shows_qr_code_for_public_url() {
        let public =
            |url: Option<&str>| connected(Public { url: url.map(str::to_owned), ..Public::default() });
        let mut screen = screen(false, "http://localhost:8001");
        let url = public(Some("https://db.example.com"));
        assert!(!screen.render(&url, false).contains('\u{2588}'));
        screen.qr = true;
        let output = screen.render(&url, false);
        let rows = output.lines().filter(|line| line.starts_with("  \x1b[30;107m")).count();
        // 25 modules plus a margin of 4 on each side, two rows per line.
        assert_eq!(rows, 17, "{output}");
        assert!(screen.render(&public(None), false).contains("\nNo QR code: "));
    }

    #[test]
    fn example_command_matches_listener_and_node() {
        let output = |tcp, url: &str, public| screen(tcp, url).render(&connected(public), false);
        let nothing = Public::default;
        let http = output(false, "http://gateway.example.com:8001", nothing());
        assert!(
            http.contains(
                "Try: curl http://gateway.example.com:8000 -H \"x-piko-endpoint: db\"\n     This assumes"
            ),
            "{http}"
        );
        let tcp = output(true, "http://[::1]:8001", nothing());
        assert!(tcp.contains("piko forward tcp 127.0.0.1:9000 db --connect.url http://[::1]:8000"), "{tcp}");
        let public = Public { url: Some("https://db.example.com".into()), ..Public::default() };
        let by_name = output(false, "http://x:8001", public);
        assert!(
            by_name.contains("  https://db.example.com → localhost:1\n\nTry: curl https://db.example.com\n")
        );
        let public = Public { proxy: Some("https://gateway".into()), ..Public::default() };
        let by_header = output(true, "http://x:8001", public);
        assert!(by_header.contains("--connect.url https://gateway\n"), "{by_header}");
    }

    #[test]
    fn shows_failed_attempt_and_retry_delay() {
        let event = Event::Failed { reason: "because".into(), tries: 3, pause: Duration::from_millis(1250) };
        let output = screen(false, "http://x").render(&event, false);
        assert_eq!(output, "Not connected: because\n  attempt 3 failed; retrying in 1.2 s\n");
    }
}
