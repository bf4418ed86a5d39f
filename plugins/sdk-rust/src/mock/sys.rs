//! Mocks of the node's imports, with the signatures of the generated bindings.

use super::node::with;

pub mod http {
    pub use crate::mock::http::{Request, ResponseHead};
}

pub mod fetch {
    use super::with;
    use crate::Response;
    use crate::fetch::{ErrorKind, FetchRequest};
    use crate::mock::http::check_header;

    pub fn send(backend: &str, request: &FetchRequest) -> Result<Response, ErrorKind> {
        let handler = with(|node| node.backends.get(backend).cloned()).ok_or(ErrorKind::UnknownBackend)?;
        let path = request.path.split('?').next().unwrap_or_default();
        let is_valid = (path.is_empty() || path.starts_with('/'))
            && request.path.bytes().all(|b| b.is_ascii_graphic())
            && !path.split('/').any(|segment| matches!(segment, "." | ".."))
            && request.headers.iter().all(|(name, value)| check_header(name, value).is_ok());
        if !is_valid {
            return Err(ErrorKind::InvalidRequest);
        }
        with(|node| node.fetches.entry(backend.to_owned()).or_default().push(request.clone()));
        handler(request)
    }

    pub fn send_detached(backend: &str, request: &FetchRequest) -> Result<(), ErrorKind> {
        match send(backend, request) {
            Ok(_) | Err(ErrorKind::Timeout | ErrorKind::Unreachable) => Ok(()),
            Err(kind) => Err(kind),
        }
    }
}

pub mod secrets {
    pub fn get(name: &str) -> Option<Vec<u8>> {
        super::with(|node| node.secrets.get(name).cloned())
    }
}

pub mod files {
    pub fn size(name: &str) -> Option<u64> {
        super::with(|node| Some(node.files.get(name)?.len() as u64))
    }

    pub fn read(name: &str, offset: u64, len: u32) -> Option<Vec<u8>> {
        let len = len.min(1 << 20) as usize;
        super::with(|node| {
            Some(node.files.get(name)?.iter().skip(offset as usize).take(len).copied().collect())
        })
    }
}

pub mod log {
    pub fn write(level: crate::log::Level, message: &str) {
        // `cargo test` shows this output when a test fails.
        eprintln!("{level:?}: {message}");
        super::with(|node| node.logs.push((level, message.to_owned())));
    }
}

pub mod body {
    use super::with;
    use crate::EditErrorKind;
    use crate::mock::http::{remove, set};

    pub fn finish() -> Result<(), EditErrorKind> {
        with(|node| node.is_finished = true);
        Ok(())
    }

    pub fn trailers() -> Vec<(String, Vec<u8>)> {
        with(|node| node.trailers.clone())
    }

    pub fn set_trailer(name: &str, value: &[u8]) -> Result<(), EditErrorKind> {
        with(|node| set(&mut node.trailers, name, value))
    }

    pub fn remove_trailer(name: &str) -> Result<(), EditErrorKind> {
        with(|node| remove(&mut node.trailers, name))
    }
}

pub mod crypto {
    use crate::crypto::CryptoError::{self, UnsupportedAlgorithm};

    pub fn digest(_: &str, _: &[u8]) -> Result<Vec<u8>, CryptoError> {
        Err(UnsupportedAlgorithm)
    }

    pub fn hmac(_: &str, _: &[u8], _: &[u8]) -> Result<Vec<u8>, CryptoError> {
        Err(UnsupportedAlgorithm)
    }

    pub fn verify_hmac(_: &str, _: &[u8], _: &[u8], _: &[u8]) -> Result<bool, CryptoError> {
        Err(UnsupportedAlgorithm)
    }

    pub fn verify(_: &str, _: &[u8], _: &[u8], _: &[u8]) -> Result<bool, CryptoError> {
        Err(UnsupportedAlgorithm)
    }

    pub fn sign(_: &str, _: &[u8], _: &[u8]) -> Result<Vec<u8>, CryptoError> {
        Err(UnsupportedAlgorithm)
    }

    pub fn encrypt(_: &str, _: &[u8], _: &[u8], _: &[u8], _: &[u8]) -> Result<Vec<u8>, CryptoError> {
        Err(UnsupportedAlgorithm)
    }

    pub fn decrypt(_: &str, _: &[u8], _: &[u8], _: &[u8], _: &[u8]) -> Result<Option<Vec<u8>>, CryptoError> {
        Err(UnsupportedAlgorithm)
    }
}

pub mod clock {
    pub fn sleep(ms: u64) {
        crate::mock::advance(std::time::Duration::from_millis(ms));
    }

    pub fn wall_ms() -> u64 {
        super::with(|node| node.wall.as_millis() as u64)
    }

    pub fn monotonic_ns() -> u64 {
        super::with(|node| node.monotonic.as_nanos() as u64)
    }
}

pub mod random {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    /// Returns the same sequence in every test, so that tests are repeatable.
    pub fn bytes(len: u32) -> Vec<u8> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        super::with(|node| {
            let mut bytes = Vec::new();
            for _ in 0..len {
                node.random += 1;
                bytes.push(hasher.hash_one(node.random) as u8);
            }
            bytes
        })
    }
}

pub mod metrics {
    pub fn counter_add(name: &str, delta: u64) {
        super::with(|node| *node.metrics.entry(name.to_owned()).or_default() += delta);
    }
}

pub mod cache {
    use super::with;

    pub fn get(key: &str) -> Option<Vec<u8>> {
        with(|node| Some(node.cache.get(key)?.value.clone()))
    }

    pub fn set(key: &str, value: &[u8], ttl_ms: u64) {
        if key.len() <= 1 << 10 && value.len() <= 1 << 20 {
            with(|node| node.cache.insert(key.to_owned(), node.entry(value, Some(ttl_ms))));
        }
    }

    pub fn delete(key: &str) {
        with(|node| node.cache.remove(key));
    }
}

pub mod kv {
    use super::with;
    use crate::kv::ErrorKind;

    fn check(key: &str, value: &[u8]) -> Result<(), ErrorKind> {
        if key.len() > 1 << 10 || value.len() > 64 << 10 {
            return Err(ErrorKind::TooLarge);
        }
        if with(|node| node.store_down) { Err(ErrorKind::Unavailable) } else { Ok(()) }
    }

    pub fn get(key: &str) -> Result<Option<Vec<u8>>, ErrorKind> {
        check(key, &[])?;
        Ok(with(|node| Some(node.kv.get(key)?.value.clone())))
    }

    pub fn set(key: &str, value: &[u8], ttl_ms: Option<u64>) -> Result<(), ErrorKind> {
        check(key, value)?;
        with(|node| node.kv.insert(key.to_owned(), node.entry(value, ttl_ms)));
        Ok(())
    }

    pub fn set_if_absent(key: &str, value: &[u8], ttl_ms: Option<u64>) -> Result<bool, ErrorKind> {
        if get(key)?.is_some() {
            return Ok(false);
        }
        set(key, value, ttl_ms)?;
        Ok(true)
    }

    pub fn delete(key: &str) -> Result<(), ErrorKind> {
        check(key, &[])?;
        with(|node| node.kv.remove(key));
        Ok(())
    }

    pub fn increment(key: &str, delta: i64, ttl_ms: Option<u64>) -> Result<i64, ErrorKind> {
        set_if_absent(key, b"0", ttl_ms)?;
        let sum = with(|node| {
            let entry = node.kv.get_mut(key)?;
            let sum = std::str::from_utf8(&entry.value).ok()?.parse::<i64>().ok()?.saturating_add(delta);
            entry.value = sum.to_string().into_bytes();
            Some(sum)
        });
        sum.ok_or(ErrorKind::NotACounter)
    }
}

pub mod counters {
    use crate::bindings::piko::plugin::counters::Count;

    pub fn add(key: &str, delta: u64, window_ms: u64) -> Result<Count, crate::kv::ErrorKind> {
        let now = super::clock::wall_ms();
        let window_ms = window_ms.max(1);
        let reset_ms = window_ms - now % window_ms;
        let key = format!("{key}\0{window_ms}\0{}", now / window_ms);
        let value = super::kv::increment(&key, delta.try_into().unwrap_or(i64::MAX), Some(reset_ms))?;
        Ok(Count { value: value.unsigned_abs(), reset_ms })
    }
}

pub mod router {
    pub fn endpoints(prefix: &str, limit: u32) -> Vec<String> {
        super::with(|node| {
            let live = node.upstreams.iter().filter(|(name, count)| name.starts_with(prefix) && **count > 0);
            live.map(|(name, _)| name.clone()).take(limit.min(1000) as usize).collect()
        })
    }

    pub fn upstreams(endpoint: &str) -> u32 {
        super::with(|node| node.upstreams.get(endpoint).copied().unwrap_or(0))
    }

    pub fn upstream_ids(endpoint: &str) -> Vec<String> {
        let mut ids = super::with(|node| node.upstream_ids.get(endpoint).cloned().unwrap_or_default());
        ids.truncate(1000);
        ids
    }
}
