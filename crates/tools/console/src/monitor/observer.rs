//! The requests of the monitor.
use std::time::Instant;

use client::Client;
use diagnosis::collect::{self, Options, Report};
use diagnosis::load::LATENCY;
use diagnosis::members::{Target, is_unavailable, reason};
use diagnosis::sample::{MemberSample, Sample, Sampler};
use futures_util::future::join_all;

use crate::source::Cluster;

pub struct Observer {
    client: Client,
    options: Options,
    sampler: Sampler,
    /// Why the user cannot log in, and a sampler without the user. A login needs a quorum, and while it hangs, running
    /// members look like stopped ones.
    anonymous: Option<(String, Sampler)>,
}

impl Observer {
    pub fn new(cluster: &Cluster) -> Observer {
        let client = cluster.client.clone().with_timeout(Some(cluster.sample_timeout));
        let options = Options { metrics_urls: cluster.metrics_urls.clone(), ..Options::default() };
        let sampler = Sampler::new(client.clone(), cluster.metrics_urls.clone(), false);
        Observer { client, options, sampler, anonymous: None }
    }

    pub async fn sample(&mut self) -> Sample {
        self.anonymous = None;
        let sample = self.sampler.sample().await;
        if sample.members.iter().all(|member| member.status.is_err())
            && let Err(error) = self.client.authenticate().await
            && is_unavailable(&error)
        {
            let sampler = Sampler::new(self.client.without_user(), self.options.metrics_urls.clone(), false);
            let (_, sampler) = self.anonymous.insert((reason(&error), sampler));
            return sampler.sample().await;
        }
        sample
    }

    /// Diagnoses the members of the last sample.
    pub async fn diagnose(&self) -> Report {
        let login_error = self.anonymous.as_ref().map(|(error, _)| error.clone());
        Report { login_error, ..collect::collect_from(&self.client, self.members(), &self.options).await }
    }

    /// Returns the duration of a read for each member of the last sample that needs one.
    pub async fn probe(&self, sample: &Sample) -> Vec<Option<f64>> {
        join_all(self.members().0.iter().zip(&sample.members).map(|(target, member)| probe(target, member)))
            .await
    }

    fn members(&self) -> (Vec<Target>, Option<String>) {
        self.anonymous.as_ref().map_or(&self.sampler, |(_, sampler)| sampler).members()
    }
}

/// Times a read on a member that does not report the latency of its requests, such as one of etcd 3.5.
async fn probe(target: &Target, member: &MemberSample) -> Option<f64> {
    let serves_reads = member.status.as_ref().is_ok_and(|status| status.leader != 0 && !status.is_learner);
    if !serves_reads || member.metrics.as_ref().ok()?.histogram(LATENCY).count() > 0.0 {
        return None;
    }
    let start = Instant::now();
    collect::read(target.client.as_ref().ok()?).await.ok()?;
    Some(start.elapsed().as_secs_f64())
}
