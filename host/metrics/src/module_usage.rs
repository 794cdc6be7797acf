//! Each module's resource usage and activity, sampled at scrape time.

use std::collections::BTreeMap;

use prometheus::{IntCounterVec, IntGaugeVec};
use proto::instar::v1::ModuleUsage;

use super::registrar::Registrar;

pub(super) struct SampledUsage {
    private_bytes: IntGaugeVec,
    private_rows: IntGaugeVec,
    timers: IntGaugeVec,
    request_ids: IntGaugeVec,
    request_id_bytes: IntGaugeVec,
    waiting_calls: IntGaugeVec,
    published: IntGaugeVec,
    unpublished: IntGaugeVec,
    calls: IntCounterVec,
    rejections: IntCounterVec,
}

impl SampledUsage {
    pub(super) fn new(to: &mut Registrar) -> SampledUsage {
        let module = &["module"];
        let procedure = &["module", "procedure"];
        SampledUsage {
            private_bytes: to.gauges(
                "instar_module_private_bytes",
                "Size of the keys and values of the module's private rows and timers.",
                module,
            ),
            private_rows: to.gauges(
                "instar_module_private_rows",
                "Number of the module's private rows.",
                module,
            ),
            timers: to.gauges("instar_module_timers", "Number of the module's timers.", module),
            request_ids: to.gauges(
                "instar_module_request_ids",
                "Number of request IDs whose results the module keeps.",
                module,
            ),
            request_id_bytes: to.gauges(
                "instar_module_request_id_bytes",
                "What those results count towards their limit.",
                module,
            ),
            waiting_calls: to.gauges(
                "instar_module_waiting_calls",
                "Number of the module's calls that wait on this member.",
                module,
            ),
            published: to.gauges(
                "instar_module_gauge",
                "A value that the module publishes, such as the length of a queue. Without \
                 --metrics-item-names, it is the largest value among the items.",
                &["module", "name", "item"],
            ),
            unpublished: to.gauges(
                "instar_module_gauges_missing",
                "1 if gauges of the module are left out. `instarctl module list` says why.",
                module,
            ),
            calls: to.counters(
                "instar_module_procedure_calls_total",
                "Number of calls and queries of the procedure that ran on this member.",
                procedure,
            ),
            rejections: to.counters(
                "instar_module_procedure_rejections_total",
                "Number of those that the module rejected or failed on.",
                procedure,
            ),
        }
    }

    /// Replaces all series. Scrapes must not overlap.
    pub(super) fn set(&self, modules: &BTreeMap<String, ModuleUsage>) {
        let measured = [
            &self.private_bytes,
            &self.private_rows,
            &self.timers,
            &self.request_ids,
            &self.request_id_bytes,
        ];
        measured
            .into_iter()
            .chain([&self.waiting_calls, &self.published, &self.unpublished])
            .for_each(IntGaugeVec::reset);
        self.calls.reset();
        self.rejections.reset();
        for (module, usage) in modules {
            let set = |gauge: &IntGaugeVec, value: u64| {
                gauge.with_label_values(&[module]).set(i64::try_from(value).unwrap_or(i64::MAX));
            };
            set(&self.waiting_calls, usage.waiting_calls);
            for counted in &usage.procedures {
                let labels = [module, &counted.procedure];
                self.calls.with_label_values(&labels).inc_by(counted.calls);
                self.rejections.with_label_values(&labels).inc_by(counted.rejected);
            }
            let Some(contents) = &usage.contents else { continue };
            set(&self.private_bytes, contents.private_bytes);
            set(&self.private_rows, contents.private_rows);
            set(&self.timers, contents.timers);
            set(&self.request_ids, contents.request_ids);
            set(&self.request_id_bytes, contents.request_id_bytes);
            set(&self.unpublished, u64::from(!contents.gauges_failure.is_empty()));
            for gauge in &contents.gauges {
                self.published
                    .with_label_values(&[module, &gauge.name, &gauge.item])
                    .set(gauge.value);
            }
        }
    }
}
