//! Deprecated aliases for paths that release f304093 exported.

/// The former path of [`piko_wire::EndpointId`].
#[deprecated(note = "use `piko_wire::EndpointId`")]
pub type EndpointId = piko_wire::EndpointId;

/// The former location of the endpoint ID types, which `piko-wire` defines.
pub mod endpoint {
    /// The former path of [`piko_wire::EndpointId`].
    #[deprecated(note = "use `piko_wire::EndpointId`")]
    pub type EndpointId = piko_wire::EndpointId;

    /// The former path of [`piko_wire::InvalidEndpoint`].
    #[deprecated(note = "use `piko_wire::InvalidEndpoint`")]
    pub type InvalidEndpoint = piko_wire::InvalidEndpoint;
}
