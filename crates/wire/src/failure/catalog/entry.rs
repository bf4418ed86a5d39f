//! The record type of the error catalog.

/// The documentation of one error code.
#[derive(Debug)]
pub struct Entry {
    /// The value of `x-piko-error`.
    pub code: &'static str,
    /// The HTTP statuses that the code comes with, the usual one first. It is empty if the code never determines a
    /// status.
    pub statuses: &'static [u16],
    /// The party that can fix the error.
    pub owner: Owner,
    /// The cause of the error.
    pub meaning: &'static str,
    /// The steps to diagnose or fix the error.
    pub hint: &'static str,
}

/// The party that can fix an error.
#[derive(Debug, Clone, Copy)]
pub enum Owner {
    /// The sender of the request.
    Client,
    /// The operator of the service and its agent.
    Service,
    /// The client or the service's operator, depending on the cause.
    ClientOrService,
    /// The issuer of the token.
    TokenIssuer,
    /// The operator of the cluster.
    Cluster,
    /// No party, because the error is part of normal operation.
    Nobody,
}

impl Owner {
    /// The name shown to users.
    pub const fn name(self) -> &'static str {
        match self {
            Owner::Client => "client",
            Owner::Service => "service operator",
            Owner::ClientOrService => "client or service operator",
            Owner::TokenIssuer => "token issuer",
            Owner::Cluster => "cluster operator",
            Owner::Nobody => "nobody",
        }
    }
}

impl Entry {
    /// The statuses as text, such as `503 or 409`.
    pub fn status_text(&self) -> Option<String> {
        let statuses: Vec<_> = self.statuses.iter().map(u16::to_string).collect();
        (!statuses.is_empty()).then(|| statuses.join(" or "))
    }
}
