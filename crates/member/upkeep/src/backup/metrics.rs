//! The metrics of the continuous backup.

use engine::metrics::{Counter, Gauge};

engine::define_metrics! {
    balsa_backup_base_overdue: Gauge = "gauge" Gauge::default(),
        "1 if the upload of the next base has failed, or is late by a whole base interval, otherwise 0.";
    balsa_backup_failures_total: Counter = "counter" Counter::default(),
        "The total number of failed attempts to read or write the backup.";
    balsa_backup_lag_seconds: Gauge = "gauge" Gauge::default(),
        "Age of the oldest change that this member does not know to be restorable from the backup, or 0.";
    balsa_backup_last_base_timestamp_seconds: Gauge = "gauge" Gauge::default(),
        "Unix time of the newest base of the backup, or 0.";
    balsa_backup_losses_total: Counter = "counter" Counter::default(),
        "The total number of times that this member has found objects of the backup lost or damaged, or has left a gap.";
    balsa_backup_problem: Gauge = "gauge" Gauge::default(),
        "1 while the backup fails, is broken, lacks a new base, or is not shared by the members, otherwise 0.";
    balsa_backup_restorable_timestamp_seconds: Gauge = "gauge" Gauge::default(),
        "Unix time up to which the last check of this member has found the backup restorable, or 0.";
}
