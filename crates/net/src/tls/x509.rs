//! Minimal X.509 field extraction (RFC 5280, section 4.1) for certificates that webpki does not parse.
//!
//! It never decides whether a peer's certificate is trusted, unless the operator has named that one in a file. A full
//! parser would add about fifteen crates to every program that embeds an agent.

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xA0;
const EXTENSIONS: u8 = 0xA3;
const UTC_TIME: u8 = 0x17;
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1D, 0x11];

/// The fields of a version 1 or version 3 certificate that pinning needs.
#[derive(Debug)]
pub(super) struct Fields<'a> {
    /// The start of the validity period, as Unix time in seconds.
    pub(super) not_before: i64,
    /// The end of the validity period, as Unix time in seconds.
    pub(super) not_after: i64,
    pub(super) common_name: Option<&'a str>,
    pub(super) has_alt_names: bool,
    /// The DER `SubjectPublicKeyInfo`.
    pub(super) public_key: &'a [u8],
}

/// One DER element.
#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    encoded: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Fields<'a>> {
        let tbs = elements(elements(der).next()?.content).next().filter(|tbs| tbs.tag == SEQUENCE)?;
        // The version is optional. The serial number, the signature algorithm and the issuer are not needed.
        let mut fields = elements(tbs.content).skip_while(|field| field.tag == VERSION).skip(3);
        let validity = fields.next()?;
        let subject = fields.next()?;
        let public_key = fields.next()?;

        let mut validity = elements(validity.content).map(unix_time);
        let attributes = elements(subject.content).filter(|rdn| rdn.tag == SET).flat_map(children);
        let common_name = attributes.filter_map(|attribute| value_of(attribute, COMMON_NAME)).last();
        let mut extensions =
            fields.filter(|field| field.tag == EXTENSIONS).flat_map(children).flat_map(children);
        Some(Fields {
            not_before: validity.next()??,
            not_after: validity.next()??,
            common_name: common_name.and_then(|name| str::from_utf8(name.content).ok()),
            has_alt_names: extensions.any(|extension| value_of(extension, SUBJECT_ALT_NAME).is_some()),
            public_key: public_key.encoded,
        })
    }
}

/// The element after the object identifier in `SEQUENCE { oid, value }`, if the identifier is `oid`.
fn value_of<'a>(pair: Element<'a>, oid: &[u8]) -> Option<Element<'a>> {
    let mut parts = children(pair);
    if parts.next()?.content != oid {
        return None;
    }
    parts.next()
}

fn children(element: Element<'_>) -> impl Iterator<Item = Element<'_>> {
    elements(element.content)
}

/// Iterates over consecutive DER elements, and stops at one that is truncated or has more than two length bytes.
fn elements(mut der: &[u8]) -> impl Iterator<Item = Element<'_>> {
    std::iter::from_fn(move || {
        let (header, length) = match *der {
            [_, length @ 0..=0x7F, ..] => (2, usize::from(length)),
            [_, 0x81, length, ..] => (3, usize::from(length)),
            [_, 0x82, high, low, ..] => (4, usize::from(u16::from_be_bytes([high, low]))),
            _ => return None,
        };
        let (encoded, rest) = der.split_at_checked(header + length)?;
        der = rest;
        Some(Element { tag: encoded[0], content: &encoded[header..], encoded })
    })
}

/// Converts `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ` to Unix time (RFC 5280, section 4.1.2.5).
fn unix_time(time: Element<'_>) -> Option<i64> {
    let text = str::from_utf8(time.content).ok()?.strip_suffix('Z')?;
    let (year, rest) = text.split_at_checked(if time.tag == UTC_TIME { 2 } else { 4 })?;
    let year = match i64::from(year.parse::<u16>().ok()?) {
        year if time.tag != UTC_TIME => year,
        year @ 50.. => 1900 + year,
        year => 2000 + year,
    };
    let pair = |at: usize| rest.get(at..at + 2)?.parse::<u8>().ok().map(i64::from);
    let month = pair(0)?;
    let day = pair(2)?;
    // Counting years from March puts the leap day last.
    let (year, month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 719_469;
    Some(days * 86_400 + pair(4)? * 3600 + pair(6)? * 60 + pair(8)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, PublicKeyData as _, date_time_ymd};

    use super::*;

    #[test]
    fn fields_match_what_was_signed_and_damage_does_not_panic() {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["a.example".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "b.example");
        // The first is encoded as a UTCTime on a leap day, and the second as a GeneralizedTime.
        params.not_before = date_time_ymd(2024, 2, 29);
        params.not_after = date_time_ymd(2101, 3, 1);
        let der = params.self_signed(&key).unwrap().der().to_vec();
        let fields = Fields::parse(&der).unwrap();
        assert_eq!(fields.not_before, params.not_before.unix_timestamp());
        assert_eq!(fields.not_after, params.not_after.unix_timestamp());
        assert_eq!((fields.common_name, fields.has_alt_names), (Some("b.example"), true));
        assert_eq!(fields.public_key, key.subject_public_key_info());
        for at in 0..der.len() {
            assert!(Fields::parse(&der[..at]).is_none());
            let mut damaged = der.clone();
            damaged[at] ^= 0xFF;
            let _ = Fields::parse(&damaged);
        }
    }
}
