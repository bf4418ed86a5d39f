//! The htpasswd file format, with bcrypt and Argon2 hashes. Errors never quote a hash, which may be a plain password.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordVerifier as _, Version};
use base64::Engine as _;

/// The accepted bcrypt costs, which are those of `htpasswd -C`. Cost 17 already takes several seconds.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=17;
/// The length of the encoded salt, which the encoded digest follows.
const BCRYPT_SALT_LEN: usize = 22;
/// The maximum memory cost of a hash. Any client can make the node allocate this much for each concurrent hash.
const MAX_ARGON2_MEMORY_KIB: u32 = 256 << 10;
const MAX_ARGON2_ITERATIONS: u32 = 64;

const REMEDY: &str = "set the password again with `htpasswd -B FILE USER`";

/// A well-formed password hash.
#[derive(PartialEq, Eq)]
pub(super) enum Hash {
    Bcrypt(String),
    Argon2(String),
}

impl Hash {
    fn parse(text: &str) -> Result<Hash, String> {
        match text.strip_prefix('$').and_then(|rest| rest.split_once('$')) {
            Some((version @ ("2a" | "2b" | "2y"), rest)) => parse_bcrypt(version, rest),
            Some(("argon2id" | "argon2i" | "argon2d", _)) => {
                check_argon2(text).map(|()| Hash::Argon2(text.into()))
            }
            Some(("apr1" | "1", _)) => Err("MD5 hashes are not supported, only bcrypt and Argon2".into()),
            _ => Err("the password is not hashed with bcrypt or Argon2".into()),
        }
    }

    /// Returns whether the password matches. It blocks for as long as the hash's cost demands.
    pub(super) fn verify(&self, password: &[u8]) -> bool {
        match self {
            Hash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Hash::Argon2(hash) => PasswordHash::new(hash)
                .is_ok_and(|hash| Argon2::default().verify_password(password, &hash).is_ok()),
        }
    }
}

/// Parses the part after the version: `COST$SALTDIGEST`.
fn parse_bcrypt(version: &str, text: &str) -> Result<Hash, String> {
    let (cost, salt_and_digest) = split_bcrypt(text).ok_or("the bcrypt hash is malformed")?;
    if !BCRYPT_COSTS.contains(&cost) {
        return Err(format!(
            "bcrypt cost {cost} is not from {} to {}",
            BCRYPT_COSTS.start(),
            BCRYPT_COSTS.end()
        ));
    }
    // The bcrypt crate verifies only a cost of exactly two digits.
    Ok(Hash::Bcrypt(format!("${version}${cost:02}${salt_and_digest}")))
}

/// Splits `COST$SALTDIGEST` at the `$`. Returns `None` if any part is malformed.
fn split_bcrypt(text: &str) -> Option<(u32, &str)> {
    let (cost, rest) = text.split_once('$')?;
    let (salt, digest) = rest.split_at_checked(BCRYPT_SALT_LEN)?;
    let decoded_len = |part: &str| bcrypt::BASE_64.decode(part).ok().map(|bytes| bytes.len());
    if decoded_len(salt) != Some(16) || decoded_len(digest) != Some(23) {
        return None;
    }
    Some((cost.parse().ok()?, rest))
}

fn check_argon2(text: &str) -> Result<(), String> {
    let params = argon2_params(text).ok_or("the Argon2 hash is malformed")?;
    if params.m_cost() > MAX_ARGON2_MEMORY_KIB || params.t_cost() > MAX_ARGON2_ITERATIONS {
        return Err(format!(
            "the Argon2 cost exceeds m={MAX_ARGON2_MEMORY_KIB} or t={MAX_ARGON2_ITERATIONS}"
        ));
    }
    Ok(())
}

/// Returns the parameters of an Argon2 hash, or `None` if any part of the hash is malformed.
fn argon2_params(text: &str) -> Option<Params> {
    let hash = PasswordHash::new(text).ok()?;
    Algorithm::try_from(hash.algorithm.as_str()).ok()?;
    hash.version.map(Version::try_from).transpose().ok()?;
    let salt_len = hash.salt?.len();
    if hash.hash.is_none() || salt_len < argon2::MIN_SALT_LEN {
        return None;
    }
    Params::try_from(&hash).ok()
}

/// Parses a file into hashes by user. A file without users is valid, so that the last user can be removed.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Hash>, String> {
    let mut users = BTreeMap::new();
    for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let number = index + 1;
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // NGINX allows a comment as the third field.
        let mut fields = line.split(':');
        let user = fields.next().filter(|user| !user.is_empty() && !user.contains(char::is_control));
        let (Some(user), Some(hash)) = (user, fields.next()) else {
            return Err(format!("line {number}: expected USER:HASH; add users with `htpasswd -B FILE USER`"));
        };
        let hash =
            Hash::parse(hash).map_err(|error| format!("line {number}: user {user:?}: {error}; {REMEDY}"))?;
        if users.insert(user.to_owned(), hash).is_some() {
            return Err(format!("line {number}: user {user:?} is listed twice; remove one of the lines"));
        }
    }
    Ok(users)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// The hash of "password", from the test suite of the Argon2 reference implementation.
    const ARGON2: &str =
        "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";

    #[test]
    fn both_algorithms_verify_in_a_file_from_windows() {
        let bcrypt = bcrypt::hash("password", 4).unwrap();
        let users = parse(&format!("\u{feff}a:{bcrypt}\r\n\r\n# Staff\r\nb:{ARGON2}:comment\r\n")).unwrap();
        for user in ["a", "b"] {
            assert!(users[user].verify(b"password") && !users[user].verify(b"Password"), "{user}");
        }
    }

    #[test]
    fn a_bcrypt_cost_may_have_one_digit() {
        let hash = bcrypt::hash("password", 4).unwrap().replacen("$04$", "$4$", 1);
        let users = parse(&format!("a:{hash}")).unwrap();
        assert!(users["a"].verify(b"password") && !users["a"].verify(b"Password"));
    }

    #[test]
    fn errors_name_the_line_but_not_the_hash() {
        let bcrypt = bcrypt::hash("password", 4).unwrap();
        for (line, expected) in [
            ("b:$apr1$hunter2$x".to_owned(), "MD5"),
            ("b:hunter2".to_owned(), "not hashed"),
            ("hunter2".to_owned(), "USER:HASH"),
            ("b:$2y$05$hunter2".to_owned(), "malformed"),
            ("b:$argon2id$v=19$m=256,t=2,p=1$hunter2".to_owned(), "malformed"),
            (format!("b:{}", bcrypt.replace("$04$", "$31$")), "cost 31"),
            (format!("b:{}", ARGON2.replace("m=256", "m=4000000")), "cost exceeds"),
            (format!("a:{bcrypt}"), "twice"),
        ] {
            let error = parse(&format!("a:{bcrypt}\n{line}\n")).err().unwrap();
            assert!(error.starts_with("line 2: ") && error.contains(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
