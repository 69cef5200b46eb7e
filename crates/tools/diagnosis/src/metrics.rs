//! Metrics of a member, in the Prometheus text format.
use golang::quoted_len;

/// When the process has started, in seconds since 1970.
pub(crate) const START_TIME: &str = "process_start_time_seconds";

/// The samples of a `/metrics` page.
#[derive(Default)]
pub struct Metrics(Vec<Sample>);

struct Sample {
    name: String,
    labels: Vec<(String, String)>,
    value: f64,
}

impl Metrics {
    /// Parses a page. Lines that are not samples are ignored.
    pub fn parse(page: &str) -> Metrics {
        Metrics(page.lines().filter(|line| !line.starts_with('#')).filter_map(Sample::parse).collect())
    }

    /// Returns the sum of all samples of a metric.
    pub fn sum(&self, name: &str) -> Option<f64> {
        self.samples_named(name).map(|sample| sample.value).reduce(|sum, value| sum + value)
    }

    /// Returns the values of a label with the sums of their samples, in the order of the page.
    pub fn by_label(&self, name: &str, label: &str) -> Vec<(&str, f64)> {
        let mut sums: Vec<(&str, f64)> = Vec::new();
        for sample in self.samples_named(name) {
            let Some(key) = sample.label(label) else { continue };
            match sums.iter_mut().find(|(known, _)| *known == key) {
                Some((_, sum)) => *sum += sample.value,
                None => sums.push((key, sample.value)),
            }
        }
        sums
    }

    /// Returns the distribution of a metric over the samples whose `label` has one of the `values`.
    pub fn histogram_of(&self, name: &str, label: &str, values: &[&str]) -> Histogram {
        self.buckets(name, |sample| sample.label(label).is_some_and(|value| values.contains(&value)))
    }

    /// Returns the distribution of a metric over all its samples.
    pub fn histogram(&self, name: &str) -> Histogram {
        self.buckets(name, |_| true)
    }

    fn buckets(&self, name: &str, matches: impl Fn(&Sample) -> bool) -> Histogram {
        let mut histogram = Histogram::default();
        for sample in self.samples_named(&format!("{name}_bucket")).filter(|sample| matches(sample)) {
            let Some(bound) = sample.label("le").and_then(|bound| bound.parse::<f64>().ok()) else {
                continue;
            };
            match histogram.0.iter_mut().find(|(known, _)| *known == bound) {
                Some((_, count)) => *count += sample.value,
                None => histogram.0.push((bound, sample.value)),
            }
        }
        histogram
    }

    fn samples_named(&self, name: &str) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(move |sample| sample.name == name)
    }
}

impl Sample {
    fn parse(line: &str) -> Option<Sample> {
        let (name, rest) = line.split_at(line.find(['{', ' '])?);
        let (labels, rest) = match rest.strip_prefix('{') {
            Some(rest) => parse_labels(rest)?,
            None => (Vec::new(), rest),
        };
        let value = rest.split_whitespace().next()?.parse().ok()?;
        Some(Sample { name: name.to_owned(), labels, value })
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// Parses `name="value",…}`. Returns the labels and the text after them.
fn parse_labels(mut rest: &str) -> Option<(Vec<(String, String)>, &str)> {
    let mut labels = Vec::new();
    loop {
        rest = rest.trim_start_matches([',', ' ']);
        if let Some(after) = rest.strip_prefix('}') {
            return Some((labels, after));
        }
        let (name, quoted) = rest.split_at(rest.find("=\"")?);
        let quoted = &quoted[1..];
        let (value, after) = quoted.split_at(quoted_len(quoted.as_bytes())?);
        labels.push((name.to_owned(), String::from_utf8_lossy(&golang::unquote(value)?).into_owned()));
        rest = after;
    }
}

/// Upper bounds of buckets, each with the number of observations up to it.
#[derive(Default)]
pub struct Histogram(Vec<(f64, f64)>);

impl Histogram {
    /// Returns the observations that were made after those in `before`. If there are fewer than before, the member has
    /// restarted, and all observations are new.
    pub fn since(&self, before: &Histogram) -> Histogram {
        if self.count() < before.count() {
            return Histogram(self.0.clone());
        }
        let count_before =
            |bound| before.0.iter().find(|(known, _)| *known == bound).map_or(0.0, |(_, n)| *n);
        Histogram(self.0.iter().map(|(bound, count)| (*bound, count - count_before(*bound))).collect())
    }

    /// Returns the number of observations.
    pub fn count(&self) -> f64 {
        self.0.last().map_or(0.0, |(_, count)| *count)
    }

    /// Returns the number of observations above a bound.
    pub fn count_above(&self, limit: f64) -> f64 {
        self.count() - self.0.iter().rfind(|(bound, _)| *bound <= limit).map_or(0.0, |(_, count)| *count)
    }

    /// Returns an estimate of a quantile, interpolated within its bucket as Prometheus does. Returns `None` without
    /// observations.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let rank = quantile * self.count();
        let mut lower_bound = 0.0_f64;
        let mut lower_count = 0.0_f64;
        for &(bound, count) in self.0.iter().filter(|_| rank > 0.0) {
            if count >= rank {
                if !bound.is_finite() {
                    return Some(lower_bound);
                }
                let share = (rank - lower_count) / (count - lower_count);
                return Some(lower_bound + (bound - lower_bound) * share);
            }
            lower_bound = bound;
            lower_count = count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"# HELP up Help with {braces} 1
up 1
calls_total{method="Put",code="OK"} 3
calls_total{code="a,b}=\"c\\",method="Put"} 2
calls_total{method="Range"} 1e+06
took_bucket{type="Put",le="0.001"} 50
took_bucket{type="Put",le="0.002"} 90
took_bucket{type="Put",le="+Inf"} 100
took_bucket{type="Range",le="0.001"} 0
took_bucket{type="Range",le="0.002"} 100
took_bucket{type="Range",le="+Inf"} 100
broken{
"#;

    #[test]
    fn samples_are_summed_by_label() {
        let metrics = Metrics::parse(PAGE);
        assert_eq!((metrics.sum("up"), metrics.sum("down")), (Some(1.0), None));
        assert_eq!(metrics.sum("calls_total"), Some(1_000_005.0));
        assert_eq!(metrics.by_label("calls_total", "method"), [("Put", 5.0), ("Range", 1e6)]);
        assert_eq!(metrics.by_label("calls_total", "code"), [("OK", 3.0), ("a,b}=\"c\\", 2.0)]);
    }

    #[test]
    fn quantiles_are_interpolated() {
        let metrics = Metrics::parse(PAGE);
        let put = metrics.histogram_of("took", "type", &["Put"]);
        assert_eq!(put.quantile(0.25), Some(0.0005));
        assert_eq!(put.quantile(0.7), Some(0.0015));
        assert_eq!(put.quantile(0.99), Some(0.002), "the last finite bound");
        assert_eq!(metrics.histogram("took").count(), 200.0);
        assert_eq!(
            (put.count_above(0.001), put.count_above(0.0015), put.count_above(0.0005)),
            (50.0, 50.0, 100.0)
        );
        assert_eq!(metrics.histogram("none").quantile(0.5), None);
    }

    #[test]
    fn differences_contain_only_new_observations() {
        let now = Metrics::parse(PAGE).histogram_of("took", "type", &["Put"]);
        let before = Histogram(vec![(0.001, 50.0), (0.002, 50.0), (f64::INFINITY, 50.0)]);
        let new = now.since(&before);
        assert_eq!((new.count(), new.quantile(0.4)), (50.0, Some(0.0015)));
        assert_eq!(now.since(&now).quantile(0.5), None);
        assert_eq!(before.since(&now).count(), 50.0, "after a restart");
    }
}
