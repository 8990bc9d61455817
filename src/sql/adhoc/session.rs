//! A DataFusion session for one query, without access to files or the network.

use std::sync::Arc;

use datafusion::{
    common::TableReference,
    error::Result,
    execution::{
        FunctionRegistry as _, SessionStateBuilder, SessionStateDefaults as Defaults, TaskContext,
        context::{SQLOptions, SessionContext},
        disk_manager::{DiskManagerBuilder, DiskManagerMode},
        memory_pool::GreedyMemoryPool,
        object_store::ObjectStoreUrl,
        runtime_env::RuntimeEnvBuilder,
    },
    logical_expr::{AggregateUDF, LogicalPlan},
    physical_plan::ExecutionPlan,
    prelude::SessionConfig,
    sql::parser::Statement,
};

use super::{
    Limits, contain, ksql_function,
    numeric::{
        arithmetic::CheckOverflow, doubles::MarkArguments, literals::BesideDoubles, sum::ExactSum,
    },
    reader::BATCH_ROWS,
    scan::Provider,
    tables::Table,
    using::UsingPlanner,
};

pub(super) fn aggregates(matches_ksqldb: bool) -> Vec<Arc<AggregateUDF>> {
    let mut aggregates = Defaults::default_aggregate_functions();
    aggregates.retain(|function| function.name() != "sum");
    aggregates.push(Arc::new(ExactSum::default().into()));
    aggregates.extend(crate::aggregates::udafs(matches_ksqldb).into_iter().map(Arc::new));
    aggregates
}

pub(super) struct Session(SessionContext);

impl Session {
    pub(super) fn new(
        limits: Limits,
        using: UsingPlanner,
        tables: Vec<Table>,
        matches_ksqldb: bool,
    ) -> Result<Self> {
        contain::contain_tasks();
        let runtime = RuntimeEnvBuilder::new()
            .with_memory_pool(Arc::new(GreedyMemoryPool::new(limits.memory_bytes)))
            .with_disk_manager_builder(
                DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled),
            )
            .build_arc()?;
        runtime.deregister_object_store(ObjectStoreUrl::local_filesystem().as_ref())?;

        let mut config = SessionConfig::new()
            .with_batch_size(BATCH_ROWS)
            .with_target_partitions(limits.parallelism.max(1))
            .with_sort_spill_reservation_bytes(0);
        // The logical plan can prove that a `CASE` is never null where the physical one cannot.
        config.options_mut().execution.skip_physical_aggregate_schema_check = true;
        // Moving `a.b` below a join can leave a reference to a name that no longer exists.
        config.options_mut().optimizer.enable_leaf_expression_pushdown = false;
        let parser = &mut config.options_mut().sql_parser;
        // `rewrite` has decided the spelling of every name.
        parser.enable_ident_normalization = false;
        parser.collect_spans = true;
        // The size of a view array hides how often it refers to a string.
        parser.map_string_types_to_utf8view = false;
        // An outer `LIMIT` can rely on the order of a subquery.
        parser.enable_subquery_sort_elimination = false;

        let mut scalars = Defaults::default_scalar_functions();
        scalars.extend(ksql_function::all(matches_ksqldb));
        let state = SessionStateBuilder::new()
            .with_config(config)
            .with_runtime_env(runtime)
            .with_expr_planners(Defaults::default_expr_planners())
            .with_relation_planners(vec![Arc::new(using)])
            .with_scalar_functions(scalars)
            .with_aggregate_functions(aggregates(matches_ksqldb))
            .with_window_functions(Defaults::default_window_functions())
            .with_table_function_list(Defaults::default_table_functions())
            .with_analyzer_rule(Arc::new(CheckOverflow))
            .build();
        let mut context = SessionContext::new_with_state(state);
        context.register_function_rewrite(Arc::new(BesideDoubles))?;
        context.register_function_rewrite(Arc::new(MarkArguments))?;
        for table in tables {
            let name = TableReference::bare(&*table.name);
            context.register_table(name, Arc::new(Provider::new(table, limits.parallelism)))?;
        }
        Ok(Self(context))
    }

    pub(super) async fn logical_plan(
        &self,
        statement: sqlparser::ast::Statement,
    ) -> Result<LogicalPlan> {
        let statement = Statement::Statement(Box::new(statement));
        let plan = self.0.state().statement_to_plan(statement).await?;
        // `parse` accepts only queries. This is a second line of defense.
        let options = SQLOptions::new().with_allow_ddl(false).with_allow_dml(false);
        options.with_allow_statements(false).verify_plan(&plan)?;
        Ok(plan)
    }

    pub(super) async fn physical_plan(
        &self,
        plan: &LogicalPlan,
    ) -> Result<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let state = self.0.state();
        Ok((state.create_physical_plan(plan).await?, state.task_ctx()))
    }
}
