//! `holdfast bench`
//!
//! The volume has a random name, and every change to it is conditional on its id. A signal takes
//! effect only while fio runs, so the deletion is never skipped.

mod fio;
mod space;

use super::{
    device,
    explain::{WIDTH, wrapped},
    show,
    transfer::temporary_name,
    volume::{VolumeOptions, check_name_is_free},
};
use crate::{
    args::{CallArgs, VolumeSize, typed},
    failure::Failure,
    print::remark,
    stop::Interrupts,
    table::Table,
};
use clap::Args;
use fio::{FILL, Figures, Fio, JOBS};
use holdfast_api::{
    client::{ApiEndpoint, Client, ClientError},
    types::{AttachVolume, Cause, ErrorCode, Expect, Explanation, Reason, Status, VolumeStatus},
};
use holdfast_device::DeviceSpec;
use holdfast_meta::VolumeName;
use holdfast_types::{advice, size};
use serde::Serialize;
use std::{process::ExitCode, time::Duration};

/// `explain` measures for about two seconds, and starts this long before a job ends.
const EXPLAIN_LEAD_S: u32 = 3;

/// `holdfast bench`
#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Size of the temporary volume, all of which is written.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", allow_hyphen_values = true)]
    size: VolumeSize,
    /// Duration of each job, at least 4 seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = typed::seconds(EXPLAIN_LEAD_S + 1..=86_400))]
    runtime: u32,
    #[command(flatten)]
    options: VolumeOptions,
    #[command(flatten)]
    call: CallArgs,
}

#[derive(Serialize)]
struct Report {
    volume: String,
    node: String,
    size_bytes: u64,
    replicas: u8,
    stripes: u8,
    runtime_s: u32,
    jobs: Vec<JobReport>,
}

#[derive(Serialize)]
struct JobReport {
    name: &'static str,
    #[serde(flatten)]
    figures: Figures,
    verdict: String,
    explanation: Option<Explanation>,
    command: String,
}

pub(crate) async fn run(args: &BenchArgs) -> Result<ExitCode, Failure> {
    let least = fio::REQUEST_BYTES_MAX * u64::from(args.options.stripes.unwrap_or(1));
    if args.size.bytes < least {
        let least = size::show(least);
        return Err(Failure::usage(format!("--size must be at least {least}")));
    }
    args.size.notice().iter().for_each(|notice| remark(notice));
    fio::check_installed().await?;
    let client = args.call.client().await?;
    let name = temporary_name("bench").parse::<VolumeName>().map_err(|it| it.to_string())?;
    let (create, name) = (args.options.request(&name, args.size.bytes), name.as_str());
    check_name_is_free(&client, name).await?;
    let status = client.status().await?;
    if status.security.secure && matches!(client.target(), ApiEndpoint::Tcp(_)) {
        let message = "fio cannot be given the client certificate that a secure cluster needs; \
             run the command on a node, with --data-dir instead of --api";
        return Err(message.into());
    }
    if !client.trash().await?.is_empty() {
        let is_reserved = create.settings.reserve == Some(true);
        space::check_creation(&status, is_reserved.then_some(create.size_bytes))?;
    }

    let mut interrupts = Interrupts::new()?;
    let created = match client.create_volume(&create).await {
        Ok(created) => created,
        Err(ClientError::Refused(error)) if error.code != ErrorCode::Timeout => {
            return Err(ClientError::Refused(error).into());
        }
        Err(unknown) => {
            if let Err(failure) = delete(&client, name, "ID", None).await {
                remark(&failure.to_string());
            }
            return Err(unknown.into());
        }
    };
    created.notice.iter().for_each(|notice| remark(notice));
    let (id, mut attachment) = (created.volume.id, None);
    let own = client.expecting(Expect { if_id: Some(id.clone()), ..Expect::default() });
    let measured: Result<Report, Failure> = async {
        let volume = own.attach_volume(name, &AttachVolume::default()).await?.volume;
        attachment = volume.current_attachment();
        space::check_writes(&status, &volume)?;
        interrupts.run(measure(&client, &status, &volume, args.runtime)).await
    }
    .await;
    let deleted = delete(&own, name, &id, attachment)
        .await
        .inspect_err(|failure| remark(&failure.to_string()));
    show(&measured?, args.call.output, text)?;
    Ok(deleted.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

async fn delete(
    client: &Client,
    name: &str,
    id: &str,
    attachment: Option<u64>,
) -> Result<(), Failure> {
    // The deletion reports the cause if the volume stays attached.
    let _ = client.detach_volume(name).await;
    match client.delete_volume_for_good(name).await {
        Ok(()) => Ok(()),
        Err(ClientError::Refused(error)) if error.reason == Reason::NoVolume => Ok(()),
        Err(error) => Err(format!(
            "the temporary volume may remain ({error}); run `{detach}` and \
             `{delete}`",
            detach = advice::detach(&name, id, &attachment),
            delete = advice::delete(&name, id)
        )
        .into()),
    }
}

async fn measure(
    client: &Client,
    status: &Status,
    volume: &VolumeStatus,
    runtime_s: u32,
) -> Result<Report, Failure> {
    let source = DeviceSpec::of(client.target(), status, volume, device::number(volume))?.source;
    let stripes = volume.stripes.unwrap_or(1);
    let fio = Fio { source, size_bytes: volume.size_bytes, connections: stripes };
    remark(&format!(
        "filling the temporary volume {}, and then running {} jobs of {runtime_s} s",
        volume.name,
        JOBS.len()
    ));
    // A read of a block that was never written would not reach a disk.
    fio.run(&FILL, None).await?;
    let mut jobs = Vec::new();
    for job in &JOBS {
        let explain = async {
            tokio::time::sleep(Duration::from_secs((runtime_s - EXPLAIN_LEAD_S).into())).await;
            Ok::<_, Failure>(client.explain_volume(&volume.name).await)
        };
        let (figures, explained) = tokio::try_join!(fio.run(job, Some(runtime_s)), explain)?;
        remark(&format!("{}: {:.0} IOPS", job.name, figures.iops));
        jobs.push(JobReport {
            name: job.name,
            figures,
            verdict: explained
                .as_ref()
                .map_or_else(|error| format!("Unknown: {error}"), |it| verdict(it, job.depth)),
            explanation: explained.ok(),
            command: fio.command_line(job, runtime_s),
        });
    }
    Ok(Report {
        volume: volume.name.clone(),
        node: status.name.clone(),
        size_bytes: volume.size_bytes,
        replicas: volume.replicas_wanted,
        stripes,
        runtime_s,
        jobs,
    })
}

fn verdict(explanation: &Explanation, depth: u8) -> String {
    let first = explanation.findings.first();
    // The engine counts only the requests that have reached it, but fio keeps its queue full.
    if depth > 1 && first.is_some_and(|it| it.cause == Cause::Client && !it.is_problem()) {
        let cpu = explanation.findings.iter().find(|it| it.cause == Cause::Cpu);
        let outside = "Few of the requests were in the engine during the measurement. Check \
             for a busy CPU or a slow network.";
        return cpu.map_or(outside, |it| it.summary.as_str()).to_owned();
    }
    first.map_or("No limit was found in the cluster.", |it| it.summary.as_str()).to_owned()
}

fn text(report: &Report) -> String {
    let (mut verdicts, mut commands) = (String::new(), String::new());
    let latency = |us: f64| format!("{:.3} ms", us / 1000.0);
    let table = Table::of(&report.jobs)
        .text("JOB", |it| it.name)
        .number("IOPS", |it| format!("{:.0}", it.figures.iops))
        .number("THROUGHPUT", |it| format!("{}/s", size::show(it.figures.bytes_per_s)))
        .number("MEAN", |it| latency(it.figures.mean_us))
        .number("P50", |it| latency(it.figures.p50_us))
        .number("P99", |it| latency(it.figures.p99_us));
    for job in &report.jobs {
        verdicts += &wrapped(&format!("  {:<19}", job.name), &job.verdict, WIDTH);
        commands += &format!("  {}\n", job.command);
    }
    format!(
        "A volume of {} with {} and {}, served by {}:\n\n{table}\nWhat limited each job:\n{verdicts}\n\
         To repeat a job, put the URI of a volume whose data you do not need into its command:\n{commands}",
        size::show(report.size_bytes),
        super::counted(report.replicas.into(), "replica"),
        super::counted(report.stripes.into(), "stripe"),
        report.node
    )
}

#[cfg(test)]
mod tests {
    use super::{Explanation, verdict};

    #[test]
    fn a_job_with_a_deep_queue_is_not_called_shallow() {
        let mut explanation = Explanation::default();
        for (cause, expected) in [("client", "Few of the requests"), ("cpu", "cpu")] {
            let note = serde_json::json!({
                "cause": cause, "severity": "info", "summary": cause,
                "evidence": [], "remedy": "", "volumes": [],
            });
            explanation.findings.push(serde_json::from_value(note).unwrap());
            assert!(verdict(&explanation, 8).starts_with(expected));
            assert_eq!(verdict(&explanation, 1), "client");
        }
    }
}
