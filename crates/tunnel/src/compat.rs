//! Deprecated aliases for paths that release f304093 exported.

/// Former path of [`piko_wire::EndpointId`].
#[deprecated(note = "use `piko_wire::EndpointId`")]
pub type EndpointId = piko_wire::EndpointId;

/// Former location of the endpoint ID types, which are now in `piko-wire`.
pub mod endpoint {
    /// Former path of [`piko_wire::EndpointId`].
    #[deprecated(note = "use `piko_wire::EndpointId`")]
    pub type EndpointId = piko_wire::EndpointId;

    /// Former path of [`piko_wire::InvalidEndpoint`].
    #[deprecated(note = "use `piko_wire::InvalidEndpoint`")]
    pub type InvalidEndpoint = piko_wire::InvalidEndpoint;
}
