//! Values from a node's metrics, in the Prometheus text format.

/// Sums a metric over all its labels.
pub(super) fn sum(metrics: &str, name: &str) -> f64 {
    let values = metrics
        .lines()
        .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{', ','])));
    values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

pub(super) fn version(metrics: &str) -> String {
    let label = metrics.lines().find_map(|line| line.strip_prefix("piko_build_info{version=\""));
    label.and_then(|rest| rest.split('"').next()).unwrap_or("unknown").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_prometheus_text_format() {
        let text = "# HELP x y\npiko_build_info{version=\"1.2.3\"} 1\nx{a=\"b\"} 2\nx{a=\"c\"} 3\nxy 9\n";
        assert_eq!(version(text), "1.2.3");
        assert!((sum(text, "x") - 5.0).abs() < 1e-9 && (sum(text, "x{a=\"c\"}") - 3.0).abs() < 1e-9);
        assert_eq!(version(""), "unknown");
    }
}
