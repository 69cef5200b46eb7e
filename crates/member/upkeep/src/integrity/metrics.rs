//! The metrics of comparisons and repairs.

use engine::metrics::Gauge;

engine::define_metrics! {
    balsa_data_checksummed_ratio: Gauge = "gauge" Gauge::default(),
        "The share of the used pages of the database that have checksums, from 0 to 1, or -1 until it is known.";
    balsa_data_contradicted: Gauge = "gauge" Gauge::default(),
        "1 if a second cluster lists this member, or it has lost acknowledged entries, otherwise 0.";
    balsa_data_damaged: Gauge = "gauge" Gauge::default(),
        "1 if the data of this member is unreadable or differs from that of a quorum, otherwise 0.";
    balsa_data_disputed: Gauge = "gauge" Gauge::default(),
        "1 if the data of members differs and no quorum agrees, otherwise 0.";
    balsa_data_last_comparison_timestamp_seconds: Gauge = "gauge" Gauge::default(),
        "Unix time of the last comparison of all data with other members, or 0.";
    balsa_data_last_repair_timestamp_seconds: Gauge = "gauge" Gauge::default(),
        "Unix time of the last repair whose damaged file is still kept, or 0.";
}
