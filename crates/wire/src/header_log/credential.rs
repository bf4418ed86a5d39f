//! The recognition of credentials among the values that policies and plugins add to a request.

/// The endings of the names of headers and query parameters that carry credentials.
const NAME_ENDINGS: [&str; 16] = [
    "assertion",
    "auth",
    "authorization",
    "cookie",
    "credential",
    "credentials",
    "hmac",
    "jwt",
    "key",
    "pass",
    "password",
    "secret",
    "session",
    "sig",
    "signature",
    "token",
];
/// The beginnings of values that are credentials. The last is that of a JWT.
const VALUE_BEGINNINGS: [&str; 3] = ["Basic ", "Bearer ", "eyJ"];

/// Whether a header or a query parameter is a credential by its name or by its form. The name must be in lowercase.
pub fn looks_like_credential(name: &str, value: &[u8]) -> bool {
    NAME_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || VALUE_BEGINNINGS.iter().any(|beginning| value.starts_with(beginning.as_bytes()))
}
