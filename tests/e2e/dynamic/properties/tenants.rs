//! Properties of tenants beyond the document, over seeded sequences of agents' claims, expiring reservations, blocks,
//! deletions, restarts, exports and restores.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::*;
use crate::dynamic::vendor::{self, OWN_KEY};

const STEPS: usize = 40;
const TENANTS: [&str; 3] = ["acme", "zenith", OWN_KEY];
const CLAIMS: [&str; 5] = ["a.apps.test", "b.apps.test", "a.eu.apps.test", "*.eu.apps.test", "*.apps.test"];

type Tenant = &'static str;

#[derive(Debug, Clone, Copy)]
enum Step {
    Claim(Tenant, &'static str),
    /// The operator gives it a host under the wildcards, and one under its domain.
    Assign(Tenant),
    Disconnect(Tenant),
    Block(Tenant),
    Lift(Tenant),
    Delete(Tenant),
    Create(Tenant),
    Restart {
        reservations_expire: bool,
    },
    Export,
    Restore,
}

/// What an export has.
#[derive(Clone, Default)]
struct Stored {
    tenants: BTreeSet<Tenant>,
    assigned: BTreeSet<Tenant>,
    /// With their steps.
    deletions: BTreeSet<(Tenant, usize)>,
}

struct World {
    cluster: Cluster,
    steps: Vec<Step>,
    stored: Stored,
    /// With the tenants that were blocked then.
    export: Option<(Value, Stored, BTreeSet<Tenant>)>,
    /// With the steps that issued them.
    tokens: Vec<(Tenant, usize, String)>,
    /// The steps in which a tenant had a successor that a restore has replaced.
    replaced: Vec<(Tenant, Range<usize>)>,
    blocked: BTreeSet<Tenant>,
    last_block: BTreeMap<Tenant, usize>,
    /// Active or reserved.
    claims: BTreeMap<&'static str, Tenant>,
    /// With the host that each has claimed, which is also the name of its service.
    agents: Vec<(Tenant, &'static str, Service, Program)>,
}

fn covers(claim: &str, name: &str) -> bool {
    claim.strip_prefix('*').map_or(claim == name, |suffix| name.ends_with(suffix))
}

impl World {
    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    /// Without agents, a sequence has room for longer chains of deletions and restores.
    fn random_step(&self, rng: &mut StdRng, has_agents: bool) -> Step {
        let tenant = *TENANTS.choose(rng).unwrap();
        match rng.random_range(if has_agents { 0..20 } else { 3..12 }) {
            0..2 => Step::Restart { reservations_expire: rng.random() },
            2..5 if self.export.is_some() => Step::Restore,
            2..6 => Step::Export,
            _ if !self.stored.tenants.contains(tenant) => Step::Create(tenant),
            6..8 => Step::Delete(tenant),
            _ if self.blocked.contains(tenant) => Step::Lift(tenant),
            8 => Step::Block(tenant),
            9..12 => Step::Assign(tenant),
            12 => Step::Disconnect(tenant),
            _ => Step::Claim(tenant, CLAIMS.choose(rng).unwrap()),
        }
    }

    fn is_valid(&self, tenant: Tenant, issued: usize) -> bool {
        !self.blocked.contains(tenant)
            && !self.replaced.iter().any(|(own, steps)| *own == tenant && steps.contains(&issued))
            && self.last_block.get(tenant).is_none_or(|step| *step < issued)
            && !self.stored.deletions.iter().any(|(deleted, step)| *deleted == tenant && *step > issued)
    }

    fn issue(&mut self, tenant: Tenant) {
        self.tokens.push((
            tenant,
            self.steps.len(),
            vendor::token(tenant, json!({ "hosts": ["*.apps.test"] })),
        ));
    }

    fn withdraw(&mut self, tenant: Tenant) {
        self.agents.retain(|(own, ..)| *own != tenant);
        self.claims.retain(|_, own| *own != tenant);
    }

    async fn run(&mut self, step: Step) -> Result<(), String> {
        self.steps.push(step);
        match step {
            Step::Claim(tenant, host) => self.claim(tenant, host).await?,
            Step::Assign(tenant) => {
                let entry = format!("{{hosts: [{tenant}.apps.test, www.{tenant}.example.com]}}");
                self.write(&format!("PUT /config/endpoints/{tenant}/site"), &entry).await?;
                self.stored.assigned.insert(tenant);
            }
            Step::Disconnect(tenant) => self.agents.retain(|(own, ..)| *own != tenant),
            Step::Block(tenant) => {
                self.write(&format!("POST /revocations?tenant={tenant}&block=true"), "").await?;
                self.blocked.insert(tenant);
                self.last_block.insert(tenant, self.steps.len());
                self.withdraw(tenant);
            }
            Step::Lift(tenant) => {
                self.write(&format!("POST /revocations?tenant={tenant}&lift=true"), "").await?;
                self.blocked.remove(tenant);
                self.issue(tenant);
            }
            Step::Delete(tenant) => {
                self.write(&format!("DELETE /config/tenants/{tenant}"), "").await?;
                self.stored.tenants.remove(tenant);
                self.stored.deletions.insert((tenant, self.steps.len()));
                self.withdraw(tenant);
            }
            Step::Create(tenant) => {
                if self.stored.assigned.remove(tenant) {
                    self.write(&format!("DELETE /config/endpoints/{tenant}/site"), "").await?;
                }
                vendor::create(self.node(), tenant).await;
                self.stored.tenants.insert(tenant);
                self.issue(tenant);
            }
            Step::Restart { reservations_expire } => self.restart(reservations_expire).await,
            Step::Export => {
                self.export = Some((
                    call(self.node(), "GET /config/export", "").await,
                    self.stored.clone(),
                    self.blocked.clone(),
                ));
            }
            Step::Restore => self.restore().await?,
        }
        Ok(())
    }

    async fn write(&self, request: &str, text: &str) -> Result<(), String> {
        let response = call_with(self.node(), request, &[], text).await;
        if response.status == 200 {
            Ok(())
        } else {
            Err(format!("{request} is refused: {}", response.text()))
        }
    }

    async fn claim(&mut self, tenant: Tenant, host: &'static str) -> Result<(), String> {
        let (_, issued, token) = self.tokens.iter().rfind(|(own, ..)| *own == tenant).unwrap();
        let is_taken =
            |(other, own): (&&str, &Tenant)| *own != tenant && (covers(other, host) || covers(host, other));
        let expected = self.is_valid(tenant, *issued) && !self.claims.iter().any(is_taken);
        let service = Service::start(host).await;
        let listener = format!("http shop --host={host} {}", service.addr);
        match vendor::start_agent(&self.cluster, tenant, token, &listener).await {
            Ok(agent) if expected => {
                self.agents.push((tenant, host, service, agent));
                self.claims.insert(host, tenant);
                Ok(())
            }
            Ok(_) => Err(format!("{tenant} gets {host} beside {:?}", self.claims)),
            Err(log) if expected => Err(format!("{tenant} does not get {host}: {log}")),
            Err(_) => Ok(()),
        }
    }

    /// Agents return only by later steps, so any of them may be the first.
    async fn restart(&mut self, reservations_expire: bool) {
        self.agents.clear();
        let file = self.cluster.file(0).with_extension("data").join("claims.json");
        let node = &mut self.cluster.nodes[0];
        node.program.signal("TERM");
        node.program.ended("the node stops").await;
        if reservations_expire {
            if let Ok(saved) = std::fs::read(&file) {
                let mut saved: Value = serde_json::from_slice(&saved).unwrap();
                for claim in saved["data"].as_array_mut().unwrap() {
                    claim["remaining"] = 0.into();
                }
                std::fs::write(file, saved.to_string()).unwrap();
            }
            self.claims.clear();
        }
        node.restart();
        node.ready().await;
    }

    async fn restore(&mut self) -> Result<(), String> {
        let (export, mut restored, blocked) = self.export.clone().unwrap();
        self.write("PUT /config", &export.to_string()).await?;
        let before = std::mem::take(&mut self.stored);
        restored.deletions.extend(before.deletions.iter().filter(|(own, _)| !restored.tenants.contains(own)));
        for &(tenant, step) in before.deletions.difference(&restored.deletions) {
            self.replaced.push((tenant, step..self.steps.len()));
            self.withdraw(tenant);
        }
        self.blocked.extend(blocked.into_iter().filter(|tenant| {
            let undone = before.deletions.difference(&restored.deletions).filter(|(own, _)| own == tenant);
            undone.count() > usize::from(!before.tenants.contains(tenant))
        }));
        for pruned in before.tenants.difference(&restored.tenants) {
            restored.deletions.insert((pruned, self.steps.len()));
            self.withdraw(pruned);
        }
        self.stored = restored;
        let now = call(self.node(), "GET /config/export", "").await;
        let is_whole = now["proxy"] == export["proxy"] && now["upstream"] == export["upstream"];
        if is_whole { Ok(()) } else { Err(format!("{export} is restored as {now}")) }
    }

    async fn check_tokens(&self) -> Result<(), String> {
        // An unknown key makes the node wait for its next poll.
        let has_key = |tenant: Tenant| tenant != OWN_KEY || self.stored.tenants.contains(tenant);
        for (tenant, issued, token) in self.tokens.iter().filter(|(tenant, ..)| has_key(tenant)) {
            let is_accepted = vendor::accepts(self.node(), tenant, token).await;
            if is_accepted != self.is_valid(tenant, *issued) {
                return Err(format!("the token of {tenant} from step {issued} is accepted: {is_accepted}"));
            }
        }
        Ok(())
    }

    async fn check_names(&self) -> Result<(), String> {
        eventually("what was freed is gone", || async {
            let all = call(self.node(), "GET /status/claims", "").await;
            let is_held = |claim: &Value| self.claims.contains_key(claim["host"].as_str().unwrap());
            all.as_array()?.iter().all(|claim| claim["state"] == "configured" || is_held(claim)).then_some(())
        })
        .await;
        let claimed = self.claims.iter().map(|(host, tenant)| (host.replace('*', "any"), tenant));
        let assigned = self.stored.assigned.iter().map(|tenant| (format!("{tenant}.apps.test"), tenant));
        for (host, tenant) in claimed.chain(assigned) {
            let endpoint = vendor::endpoint_of(self.node(), &host).await;
            if tenant_of(&endpoint) != *tenant {
                return Err(format!("{host} of {tenant} selects {endpoint:?}"));
            }
        }
        Ok(())
    }

    /// All of a tenant's agents share one endpoint, but each host reaches only those that have claimed it.
    async fn check_listeners(&self) -> Result<(), String> {
        for (_, claim, ..) in &self.agents {
            let host = claim.replace('*', "any");
            for _ in 0..8 {
                let response = get(self.node().proxy, "/", &[("host", &host)]).await.unwrap();
                if body(&response)["name"] != *claim {
                    return Err(format!("{host} reaches another listener: {}", response.text()));
                }
            }
        }
        Ok(())
    }
}

/// `SEED=N` runs another sequence.
#[tokio::test]
async fn names_and_tokens_stay_with_their_tenant() {
    require!("redis-server");
    let chosen = std::env::var("SEED").ok().map(|seed| vec![seed.parse::<u64>().unwrap()]);
    for seed in chosen.unwrap_or(vec![0, 1, 4, 38]) {
        let redis = Redis::start().await;
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World {
            cluster: Cluster::with_store(1, &redis, vendor::config()).await,
            steps: Vec::new(),
            stored: Stored::default(),
            export: None,
            tokens: Vec::new(),
            replaced: Vec::new(),
            blocked: BTreeSet::new(),
            last_block: BTreeMap::new(),
            claims: BTreeMap::new(),
            agents: Vec::new(),
        };
        let mut faults = Vec::new();
        for step in 0..STEPS {
            let step = TENANTS
                .get(step)
                .map_or_else(|| world.random_step(&mut rng, seed % 3 != 2), |tenant| Step::Create(tenant));
            if let Err(fault) = world.run(step).await {
                faults.push(fault);
                break;
            }
            // The model stays valid after these faults, so they hide no later one.
            faults.extend(world.check_tokens().await.and(world.check_names().await).err());
            faults.extend(world.check_listeners().await.err());
        }
        faults.dedup();
        assert!(faults.is_empty(), "seed {seed}: {faults:#?}\nafter {:?}", world.steps);
    }
}
