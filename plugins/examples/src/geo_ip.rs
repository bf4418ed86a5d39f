//! The client's country from a CSV file with lines of `first address,last address,country`, sorted with IPv4 first.

use std::net::IpAddr;

use piko_plugin_sdk::{Config, Plugin, Request, Result, Verdict, files, plugin};

/// The number of bytes that each step of the search reads, which is enough for two lines of IPv6 ranges.
const WINDOW: u32 = 256;

struct GeoIp {
    /// The file's size in bytes.
    size: u64,
}

#[plugin]
impl Plugin for GeoIp {
    fn new(_: &Config) -> Result<Self> {
        Ok(GeoIp { size: files::size("geo").ok_or("files.geo: is required")? })
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let country = self.country(request.client_ip().parse()?)?;
        request.set_header("x-country", country.as_deref().unwrap_or("ZZ"))?;
        Ok(Verdict::Next)
    }
}

impl GeoIp {
    /// Finds the address's country by a binary search of the file in place, so that instances need no copy of it.
    fn country(&self, ip: IpAddr) -> Result<Option<String>> {
        let mut low = 0;
        let mut high = self.size;
        while low < high {
            let middle = low.midpoint(high);
            let window = String::from_utf8(files::read_at("geo", middle, WINDOW)?)?;
            // Except at the start of the file, the window begins inside a line, which is skipped.
            let partial_lines = if middle == 0 { 0 } else { 1 };
            let line = window.lines().nth(partial_lines).unwrap_or_default();
            match line.split(',').collect::<Vec<_>>()[..] {
                [_, last, _] if ip > last.parse::<IpAddr>()? => low = middle + 1,
                [first, _, country] if ip >= first.parse::<IpAddr>()? => return Ok(Some(country.to_owned())),
                _ => high = middle,
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn finds_every_range_and_no_gap() {
        mock::file("geo", "1.0.0.0,1.0.0.255,AU\n2.0.0.0,2.0.0.9,FR\n2001:db8::,2001:db8::ff,JP\n");
        let plugin: GeoIp = mock::load("").unwrap();
        let country = |ip| {
            let request = Request::get("/").with_client_ip(ip).with_header("x-country", "forged");
            plugin.on_request(&request).unwrap();
            request.header("x-country").unwrap()
        };
        assert_eq!(["1.0.0.0", "2.0.0.9", "2001:db8::1"].map(country), ["AU", "FR", "JP"]);
        assert_eq!(["0.0.0.1", "1.0.1.0", "ffff::"].map(country), ["ZZ"; 3]);
    }
}
