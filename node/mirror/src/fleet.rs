//! Reports a sync or a mirror to the other cluster, which lists it in `odgm fleet`. No failure here affects the copy.

use std::convert::Infallible;
use std::time::Duration;

use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::fleet::{
    HAS_LOGIN, INTERVAL, MAX_PROBLEM_CHARS, Report, as_login, origin,
};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_transport::session::Call;
use uuid::Uuid;

use crate::driver::Driver;
use crate::end::End;
use crate::problem::{Error, Problem, Retry, Side};
use crate::status::now_unix_ms;
use crate::stored::SYNC_STATE;
use crate::subset::Subset;

/// The shortest time between two reports.
const SPACING: Duration = Duration::from_secs(1);
/// The delay after a report that got no reply, and the timeout of the last one.
const RETRY: Duration = Duration::from_secs(3);
/// How often a report answers the site's question. Another clone may take the same lineage first.
const QUESTIONS: usize = 3;

/// Reports why an attempt could not begin, unless that is a mistake in a command, which its user sees.
pub(crate) async fn report_obstacle(
    ends: [(Side, &GridClient, &CollectionName); 2],
    subset: &Subset,
    direction: &'static str,
    driver: &Driver,
    problem: &Problem,
) {
    let [(side, local, name), (site_side, site, site_name)] = ends;
    let is_missing = problem.side == side
        && matches!(&*problem.error, Error::Refused(it) if it.code == Code::NoCollection);
    if !(driver.node.is_some() || driver.status.has_started())
        || !(is_missing || matches!(*problem.error, Error::Stopped(_)))
        || problem.retry == Retry::AfterLock
    {
        return;
    }
    // Any collection tells which robot this is.
    let name = if is_missing { &CollectionName::parse(SYNC_STATE).expect("the name is valid") } else { name };
    if is_missing {
        driver.status.confirm_nothing();
    }
    if let Ok((robot, site)) =
        tokio::try_join!(End::find(side, local, name, subset), End::find(site_side, site, site_name, subset))
        && site.identity.tag.is_some()
    {
        Reporter { robot: &robot, site: &site, direction, driver }
            .send(Some(problem.error.to_string()), RETRY)
            .await;
    }
}

pub(crate) struct Reporter<'a> {
    pub(crate) robot: &'a End,
    pub(crate) site: &'a End,
    pub(crate) direction: &'static str,
    pub(crate) driver: &'a Driver,
}

impl Reporter<'_> {
    /// Runs an attempt, and reports during and after it.
    pub(crate) async fn during(
        self,
        attempt: impl Future<Output = Result<(), Problem>>,
    ) -> Result<(), Problem> {
        if self.site.identity.tag.is_none() {
            return attempt.await;
        }
        let ended = tokio::select! {
            biased;
            ended = attempt => ended,
            never = self.repeat() => match never {},
        };
        if !ended.as_ref().is_err_and(|problem| problem.retry != Retry::Never) {
            self.send(ended.as_ref().err().map(|problem| problem.error.to_string()), RETRY).await;
        }
        ended
    }

    pub(crate) async fn repeat(&self) -> Infallible {
        let mut refusal = None;
        loop {
            let reply = self.send(None, self.site.client.options().deadline).await;
            let interval = match reply {
                Some(Err(refused)) if !refused.code.retry() && refused.code != Code::Conflict => {
                    if refusal.replace(refused.code) != Some(refused.code) {
                        self.driver.status.note(format!("`odgm fleet` will not show this robot: {refused}"));
                    }
                    INTERVAL
                }
                Some(Ok(())) => INTERVAL,
                _ => RETRY,
            };
            tokio::time::sleep(SPACING).await;
            let _ = tokio::time::timeout(interval, self.driver.status.report_due.notified()).await;
        }
    }

    /// After a restart of the robot, the site asks which of the robots with its secret it is.
    async fn send(&self, failure: Option<String>, timeout: Duration) -> Option<Result<(), Refusal>> {
        let mut report = self.report(failure);
        let mut reply = self.deliver(&report, timeout).await?;
        for _ in 0..QUESTIONS {
            let Some(lineages) = reply.as_ref().err().and_then(|refused| refused.facts.get("lineages"))
            else {
                break;
            };
            report.follows = Some(self.own_among(serde_json::from_value(lineages.clone()).ok()?).await?);
            reply = self.deliver(&report, timeout).await?;
        }
        Some(reply)
    }

    /// Returns the first lineage that the robot's directory had, or else an empty text.
    async fn own_among(&self, lineages: Vec<String>) -> Option<String> {
        for lineage in lineages {
            match self.robot.client.identity(&self.robot.name, Some(&lineage)).await {
                Ok(identity) if !identity.diverged => return Some(lineage),
                Err(error) if error.code() != Some(Code::InvalidParameter) => return None,
                _ => {}
            }
        }
        Some(String::new())
    }

    /// Reports under the login if there is one. The site drops that report unless the login itself has the permission.
    async fn deliver(&self, report: &Report, timeout: Duration) -> Option<Result<(), Refusal>> {
        let End { client, subset, .. } = self.site;
        let send = async |suffix: &str, report: &Report| {
            let key = subset.key_under(client, "@fleet", suffix)?;
            let payload = Some(serde_json::json!(report).to_string().into());
            match client.session().call(Call { payload, ..Call::new(key, timeout) }).ok()?.next().await? {
                Ok(_) => Some(Ok(())),
                Err(error) => Refusal::decode(&error).map(Err),
            }
        };
        let user = client.session().user().filter(|_| self.site.knows_quiet_robots());
        let send_as_user = async || send(&as_login(user.as_ref()?), report).await;
        let reply = send_as_user().await;
        if reply.is_some() || (user.is_some() && client.roles().await.is_none()) {
            return reply;
        }
        match send("", report).await? {
            // The site answers, so a second silence shows that the robot has lost its login. It becomes a new one.
            Err(refused) if refused.facts.contains_key(HAS_LOGIN) => match send_as_user().await {
                None => {
                    let mut report = report.clone();
                    report.follows = Some(String::new());
                    send("", &report).await
                }
                reply => reply,
            },
            reply => Some(reply),
        }
    }

    fn report(&self, failure: Option<String>) -> Report {
        let identity = &self.robot.identity;
        let summary = self.driver.status.summary();
        let mut report = self.driver.status.with_report(|report| report.clone());
        // Of several nodes, always the same one gives its name.
        report.name =
            identity.meta.shards.iter().flat_map(|shard| &shard.replicas).min().cloned().unwrap_or_default();
        let secret =
            format!("{} {}", identity.cluster.as_ref().unwrap_or(&identity.meta.incarnation), report.name);
        report.secret = Uuid::new_v5(&Uuid::NAMESPACE_OID, secret.as_bytes()).simple().to_string();
        report.lineage = self.robot.lineage().unwrap_or_default();
        report.origin = self.site.identity.origin.as_deref().map(origin).unwrap_or_default();
        report.version = env!("CARGO_PKG_VERSION").to_owned();
        report.kind = self.site.side.command().to_owned();
        report.direction = self.direction.to_owned();
        report.unix_ms = now_unix_ms();
        report.lag_ms = summary.lag_ms;
        report.changes_behind = summary.changes_behind;
        report.problem =
            failure.or(summary.problem).map(|text| text.chars().take(MAX_PROBLEM_CHARS).collect());
        report
    }
}
