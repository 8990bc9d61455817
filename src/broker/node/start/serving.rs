//! The last phase: creates the request context, and the server that uses it.

use std::sync::Arc;

use ottla_access::net::{ListenerControl, Server};
use ottla_api::{Api, Context, ContextParts, Host};
use ottla_tasks::{limits, monitoring, token_expiry};
use ottla_tiering::{bucket::Remote, tier::Statuses};
use rand::RngExt;

use super::{Handles, Startup, control::Security, coordinators::Coordinators};
use crate::{restorer, services::Services};

impl Startup {
    pub(super) fn create_context(
        &mut self,
        handles: &Handles,
        Security { authenticator, audit }: Security,
        Coordinators { groups, transactions, shares, recently_fenced }: Coordinators,
        store: Option<(&Remote, Arc<Statuses>)>,
        listeners: ListenerControl,
    ) -> Context {
        let Self { config, seams, budgets, rng, tasks, .. } = self;
        let (clock, published) = (&seams.clock, &handles.published);
        let share_leader =
            ottla_api::share_leader(config, clock, published, shares.clone(), budgets);
        share_leader.register(&seams.registry);
        let mut parts = ContextParts {
            node: Arc::clone(config),
            clock: Arc::clone(clock),
            published: published.clone(),
            quorum: handles.quorum.clone(),
            controllers: handles.cluster.controllers.clone(),
            cluster: handles.cluster.clone(),
            partitions: Arc::clone(&handles.partitions),
            groups,
            seed: rng.random(),
            dynamic_config: handles.dynamic.clone(),
            recently_fenced,
            authenticator,
            audit,
            budgets: budgets.clone(),
            listeners,
            transactions,
            shares: shares.clone(),
            share_leader,
            host: Host::new(seams.registry.clone(), &seams.directories, seams.metadata.clone()),
            tiering: None,
            log_level: seams.operator.log_level.clone(),
        };
        parts.tiering =
            store.map(|(remote, statuses)| restorer::spawn(&parts, remote, statuses, seams, tasks));
        let context = metrics::with_local_recorder(&seams.registry, || Context::new(parts));
        context.append_dead_letters_of(&shares);
        context.telemetry.register(&seams.registry);
        context.register_metrics(&seams.registry);
        if let Some(tokens) = &context.tokens {
            tasks.spawn(token_expiry::run(
                tokens.expiry_check_interval,
                handles.quorum.clone(),
                handles.cluster.controllers.clone(),
                Arc::clone(&seams.clock),
            ));
        }
        context
    }

    pub(super) async fn create_server(
        &mut self,
        handles: &Handles,
        context: &Context,
    ) -> (Arc<Server<Api>>, Arc<Services>) {
        let (dynamic, published) = (handles.dynamic.clone(), handles.published.clone());
        let (api, blocking) = (Arc::new(Api::new(context.clone())), self.seams.log_io.clone());
        let changes = dynamic.subscribe();
        let limits = limits::limits(&dynamic, &published.image(), &blocking).await;
        let server = Arc::new(self.with_metrics(|| Server::new(api, limits, blocking.clone())));
        self.tasks.spawn(limits::follow(
            changes,
            dynamic,
            published,
            Arc::clone(&server),
            blocking,
        ));
        monitoring::threads::register(&self.seams.registry, &self.runtimes, &handles.partitions);
        monitoring::listener_metrics::register(&self.seams.registry, server.listener_table());
        let services = Services::new(context, &server, &self.seams);
        (server, services)
    }
}
