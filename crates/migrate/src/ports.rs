//! Lists of ports in reports and commands.

/// Writes ascending ports as numbers and ranges, such as `22` and `6000-6010`.
pub fn port_ranges(ports: impl IntoIterator<Item = u16>) -> Vec<String> {
    let mut ranges = Vec::<(u16, u16)>::new();
    for port in ports {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(port) => *last = port,
            _ => ranges.push((port, port)),
        }
    }
    let text =
        |(first, last): (u16, u16)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    ranges.into_iter().map(text).collect()
}
