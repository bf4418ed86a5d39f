//! Access log fields and their defaults.

/// A field of an access log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "documented in docs/reference/access-log.md")]
pub enum Field {
    Method,
    Host,
    Path,
    Status,
    Endpoint,
    Upstream,
    Agent,
    Plugin,
    Client,
    RequestId,
    TraceId,
    Error,
    GoneS,
    Tries,
    BytesIn,
    BytesOut,
    DurationMs,
    QueueMs,
    ConnectMs,
    FirstByteMs,
    Scheme,
    Protocol,
    UserAgent,
    PluginFields,
    Rule,
    User,
}

/// The program that writes the log. Nodes and agents have different fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// A node.
    Node,
    /// An agent.
    Agent,
}

impl Field {
    /// The field's name in log lines and in the configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Field::Method => "method",
            Field::Host => "host",
            Field::Path => "path",
            Field::Status => "status",
            Field::Endpoint => "endpoint",
            Field::Upstream => "upstream",
            Field::Agent => "agent",
            Field::Plugin => "plugin",
            Field::PluginFields => "plugin_fields",
            Field::Rule => "rule",
            Field::User => "user",
            Field::Client => "client",
            Field::RequestId => "request_id",
            Field::TraceId => "trace_id",
            Field::Error => "error",
            Field::GoneS => "gone_s",
            Field::Tries => "tries",
            Field::BytesIn => "bytes_in",
            Field::BytesOut => "bytes_out",
            Field::DurationMs => "duration_ms",
            Field::QueueMs => "queue_ms",
            Field::ConnectMs => "connect_ms",
            Field::FirstByteMs => "first_byte_ms",
            Field::Scheme => "scheme",
            Field::Protocol => "protocol",
            Field::UserAgent => "user_agent",
        }
    }

    /// The field's bit in a field set.
    pub(super) const fn bit(self) -> u32 {
        1 << self as u32
    }
}

impl Side {
    /// All fields available on this side.
    pub const fn fields(self) -> &'static [Field] {
        use Field::*;
        match self {
            Side::Node => &[
                Method,
                Host,
                Path,
                Status,
                Endpoint,
                Upstream,
                Agent,
                Plugin,
                PluginFields,
                Rule,
                User,
                Client,
                RequestId,
                TraceId,
                Error,
                GoneS,
                Tries,
                BytesIn,
                BytesOut,
                DurationMs,
                QueueMs,
                FirstByteMs,
                Scheme,
                Protocol,
                UserAgent,
            ],
            Side::Agent => &[
                Endpoint,
                Method,
                Path,
                RequestId,
                TraceId,
                Status,
                Error,
                BytesIn,
                BytesOut,
                DurationMs,
                ConnectMs,
                FirstByteMs,
                Host,
                UserAgent,
            ],
        }
    }

    /// Whether `field` is logged by default.
    const fn is_default(self, field: Field) -> bool {
        use Field::*;
        match self {
            Side::Node => !matches!(field, QueueMs | FirstByteMs | Scheme | Protocol | UserAgent),
            Side::Agent => !matches!(field, Host | UserAgent),
        }
    }

    /// Converts field names to a bit set; an empty list selects the defaults. The error lists the valid names.
    pub(super) fn mask(self, names: &[String]) -> Result<u32, String> {
        let all = self.fields().iter();
        if names.is_empty() {
            return Ok(all
                .filter(|field| self.is_default(**field))
                .fold(0, |mask, field| mask | field.bit()));
        }
        names.iter().try_fold(0, |mask, name| match all.clone().find(|field| field.name() == name) {
            Some(field) => Ok(mask | field.bit()),
            None => {
                let known = all.clone().map(|field| field.name()).collect::<Vec<_>>().join(", ");
                Err(format!("unknown field {name:?}; use {known}"))
            }
        })
    }
}
