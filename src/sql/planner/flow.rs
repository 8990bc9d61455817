//! The stage under construction, and the stages that are complete.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    error_at, list,
    names::{Aliased, Reference, column},
    tombstones,
};
use crate::{
    expression::{self, Expression, Scope},
    model::{
        Column, Projection, Result, Semantics, SourceKind, SqlType, WindowKind, Windowing,
        ast::Expr,
        plan::{Input, Node, Partitioning, Stage, StateId},
    },
    syntax::{self, quote},
};

/// What one position of a row holds.
#[derive(Clone)]
pub(super) enum Content {
    Column(Reference),
    /// The result of a table function.
    Computed(Box<Expr>),
    /// One side's value of a join's key.
    JoinKey,
}

#[derive(Clone)]
pub(super) struct Slot {
    pub content: Content,
    pub sql_type: SqlType,
}

impl Slot {
    pub(super) fn label(&self) -> String {
        match &self.content {
            Content::Column((qualifier, name)) => {
                syntax::text(&column(qualifier.as_deref(), name, None))
            }
            Content::Computed(call) => syntax::text(call),
            Content::JoinKey => "(join key)".to_owned(),
        }
    }
}

/// One column of the events' key.
#[derive(Clone)]
pub(super) struct Key {
    /// The expressions that select it, in order of preference.
    pub selectors: Vec<Expr>,
    /// The expressions that equal it in every row. The nullable side of an outer join does not.
    pub equals: Vec<Expr>,
    pub sql_type: SqlType,
}

impl Key {
    pub(super) fn of_source(aliased: &Aliased) -> Vec<Self> {
        let keys = aliased.source.keys.iter();
        keys.map(|key| Self::new(column(Some(&aliased.alias), &key.name, None), &key.sql_type))
            .collect()
    }

    /// The key that `GROUP BY` or `PARTITION BY` defines.
    pub(super) fn of_clause(
        expressions: &[Expr],
        scope: &Scope,
        clause: &str,
    ) -> Result<Vec<Self>> {
        let mut keys = Vec::new();
        for (index, expr) in expressions.iter().enumerate() {
            if expressions[..index].contains(expr) {
                let message = format!("{clause} repeats {}; list it once", syntax::text(expr));
                return Err(error_at(expr, message));
            }
            keys.push(Self::new(expr.clone(), &key_type(expr, scope)?));
        }
        Ok(keys)
    }

    fn new(expr: Expr, sql_type: &SqlType) -> Self {
        Self { selectors: vec![expr.clone()], equals: vec![expr], sql_type: sql_type.clone() }
    }
}

/// The type of an expression that becomes a key.
pub(super) fn key_type(expr: &Expr, scope: &Scope) -> Result<SqlType> {
    fn has_map(sql_type: &SqlType) -> bool {
        match sql_type {
            SqlType::Map(..) => true,
            SqlType::Array(element) => has_map(element),
            SqlType::Struct(fields) => fields.iter().any(|field| has_map(&field.sql_type)),
            _ => false,
        }
    }
    let sql_type = scope.compile(expr)?.column_type().map_err(|e| e.at(syntax::position(expr)))?;
    if has_map(&sql_type) {
        return Err(error_at(
            expr,
            format!(
                "{} cannot be a key, because equal maps can differ in order; use one of the map's \
                 values",
                syntax::text(expr)
            ),
        ));
    }
    Ok(sql_type)
}

pub(super) fn source_slots(aliased: &Aliased) -> Vec<Slot> {
    let slot = |Column { name, sql_type }| Slot {
        content: Content::Column((Some(aliased.alias.clone()), name)),
        sql_type,
    };
    aliased.source.row_columns().into_iter().map(slot).collect()
}

pub(super) fn scope_of(slots: &[Slot]) -> Scope {
    let mut scope = Scope::default();
    for Slot { content, sql_type } in slots {
        if let Content::Column((qualifier, name)) = content {
            scope.push(qualifier.as_deref(), Column::new(name, sql_type.clone()));
        } else {
            let position = scope.push_unnamed(sql_type.clone());
            if let Content::Computed(call) = content {
                scope.bind(call, position);
            }
        }
    }
    scope
}

/// The stages that are complete.
#[derive(Default)]
pub(super) struct Builder {
    pub stages: Vec<Arc<Stage>>,
    /// Their text for `EXPLAIN`.
    pub text: String,
    /// Describes everything that outlives the query's process: inputs, repartition topics and
    /// state. A replacement can continue only if its list is equal.
    pub stored: Vec<String>,
    last_state: StateId,
    semantics: Semantics,
}

impl Builder {
    pub(super) fn new(semantics: Semantics) -> Self {
        Self { semantics, ..Self::default() }
    }

    /// Allocates the state of an operator. Joins are limited, so the IDs suffice.
    pub(super) fn state(&mut self, contents: String) -> StateId {
        self.stored.push(contents);
        self.last_state += 1;
        self.last_state
    }

    /// Completes a stage, and returns its index.
    pub(super) fn finish(&mut self, flow: Flow) -> usize {
        let Flow { inputs, partitions, node, lines, .. } = flow;
        if self.last_state > 0 {
            self.stored.push(format!("state in {partitions} partitions"));
        }
        let index = self.stages.len();
        let tasks = if partitions == 1 { "task" } else { "tasks" };
        self.text.push_str(&format!("Stage {index}, {partitions} {tasks}\n"));
        self.text.extend(lines.iter().map(|line| format!("  {line}\n")));
        self.stages.push(Arc::new(Stage { inputs, partitions, root: node }));
        index
    }
}

/// A tree of operators, and a description of the events that it emits.
pub(super) struct Flow {
    pub kind: SourceKind,
    /// The layout of a row. The operators after an aggregation have a scope of their own.
    pub slots: Vec<Slot>,
    pub window: Option<Windowing>,
    pub partitions: i32,
    /// How events are spread over the tasks, if equal keys are known to share one.
    pub placement: Option<Partitioning>,
    /// Whether a table's changes have `Event::old`.
    pub has_old: bool,
    semantics: Semantics,
    inputs: Vec<Input>,
    node: Node,
    /// The tree as text, with the root first.
    lines: Vec<String>,
}

impl Flow {
    /// Reads a source's records as `kind`.
    pub(super) fn read(aliased: &Aliased, kind: SourceKind, builder: &mut Builder) -> Self {
        let source = &aliased.source;
        let noun = if source.kind == SourceKind::Stream { "stream" } else { "table" };
        let description = format!("{noun} {} from topic {}", quote(&source.name), source.topic);
        builder.stored.push(format!("the offsets of {description}"));
        // A schema's ID and a window are part of a key's bytes, so equal keys may have been written
        // to different partitions.
        let is_placed = !source.key_format.has_schemas() && source.window.is_none();
        Self {
            kind,
            slots: source_slots(aliased),
            window: source.window,
            partitions: source.partitions,
            placement: is_placed.then(|| Partitioning::Like(source.clone())),
            has_old: false,
            semantics: builder.semantics,
            inputs: vec![Input::Source(source.clone())],
            node: Node::Input { input: 0, kind },
            lines: vec![format!("Read {description}")],
        }
    }

    pub(super) fn scope(&self) -> Scope {
        scope_of(&self.slots).with(self.semantics)
    }

    /// The columns and their types, for [`Builder::stored`].
    pub(super) fn layout(&self) -> String {
        let slots = self.slots.iter().map(|slot| format!("{} {}", slot.label(), slot.sql_type));
        format!("({})", list(slots))
    }

    /// Adds an operator above the current root.
    pub(super) fn then(mut self, line: String, node: impl FnOnce(Box<Node>) -> Node) -> Self {
        self.node = node(Box::new(self.node));
        self.lines = indented(line, self.lines);
        self
    }

    /// Adds an operator that reads this flow and `right`, which has one input and no join.
    pub(super) fn merge(
        mut self,
        mut right: Self,
        line: String,
        node: impl FnOnce(Box<Node>, Box<Node>) -> Node,
    ) -> Self {
        let mut leaf = &mut right.node;
        while let Node::Project { input, .. } | Node::Rekey { input, .. } = leaf {
            leaf = input;
        }
        if let Node::Input { input, .. } = leaf {
            *input = self.inputs.len();
        }
        self.inputs.append(&mut right.inputs);
        self.slots.append(&mut right.slots);
        self.lines.append(&mut right.lines);
        self.then(line, |left| node(left, Box::new(right.node)))
    }

    /// Ends the stage, and continues in a new one that reads its events through a repartition topic.
    pub(super) fn shuffle(
        self,
        partitioning: Partitioning,
        partitions: i32,
        builder: &mut Builder,
    ) -> Self {
        let by = match &partitioning {
            Partitioning::Internal => "by key".to_owned(),
            Partitioning::Like(source) => format!("like {}", quote(&source.name)),
        };
        builder.stored.push(format!("a repartition topic, partitioned {by}, of {}", self.layout()));
        let (kind, slots, window, has_old) =
            (self.kind, self.slots.clone(), self.window, self.has_old);
        let stage = builder.finish(self);
        Self {
            kind,
            slots,
            window,
            partitions,
            placement: Some(partitioning.clone()),
            has_old,
            semantics: builder.semantics,
            inputs: vec![Input::Shuffle { stage, partitioning }],
            node: Node::Input { input: 0, kind },
            lines: vec![format!("Read stage {stage}, repartitioned {by}")],
        }
    }

    /// Stores a table's rows, unless its changes already have their old rows.
    pub(super) fn with_old(mut self, builder: &mut Builder) -> Self {
        if self.kind == SourceKind::Stream || self.has_old {
            return self;
        }
        let state = builder.state(format!("the rows of a table with {}", self.layout()));
        self.has_old = true;
        self.then("Materialize".to_owned(), |input| Node::Materialize { input, state })
    }

    pub(super) fn filter(self, condition: &Expr, scope: &Scope, clause: &str) -> Result<Self> {
        let predicate = expression::projection(vec![scope.predicate(condition, clause)?])?;
        let (kind, line) = (self.kind, format!("Filter {}", syntax::text(condition)));
        Ok(self.then(line, |input| Node::Filter { input, kind, predicate }))
    }

    /// Like [`rekey`](Self::rekey), but keeps tombstones. The source has `keys` key columns.
    pub(super) fn partition_by(self, key: &[Expr], keys: usize) -> Result<Self> {
        let compiled = tombstones::keeping(self.compile(key)?, &self, keys, key)?;
        Ok(self.key_by(key, compiled, false))
    }

    pub(super) fn rekey(self, key: &[Expr], drops_null_keys: bool) -> Result<Self> {
        let compiled = self.compile(key)?;
        Ok(self.key_by(key, compiled, drops_null_keys))
    }

    pub(super) fn compile(&self, expressions: &[Expr]) -> Result<Arc<dyn Projection>> {
        let scope = self.scope();
        let compiled = expressions.iter().map(|expr| scope.compile(expr));
        expression::projection(compiled.collect::<Result<_>>()?)
    }

    fn key_by(mut self, stated: &[Expr], key: Arc<dyn Projection>, drops_null_keys: bool) -> Self {
        let (kind, line) =
            (self.kind, format!("Key by ({})", list(stated.iter().map(syntax::text))));
        self.placement = None;
        self.then(line, |input| Node::Rekey { input, kind, key, drops_null_keys })
    }

    /// Appends the results of table functions.
    pub(super) fn explode(mut self, calls: &[&Expr]) -> Result<Self> {
        let Some(first) = calls.first() else { return Ok(self) };
        let (functions, types) = expression::table_functions(&self.scope(), calls)
            .map_err(|error| error.at(syntax::position(first)))?;
        self.slots.extend(calls.iter().zip(types).map(|(call, sql_type)| Slot {
            content: Content::Computed(Box::new((*call).clone())),
            sql_type,
        }));
        let line = format!("Explode {}", list(calls.iter().copied().map(syntax::text)));
        Ok(self.then(line, |input| Node::Explode { input, functions }))
    }

    /// Keeps the `needed` columns and the results of table functions, and appends `added`.
    pub(super) fn narrow(
        mut self,
        needed: &BTreeSet<Reference>,
        added: Option<(Content, Expression)>,
    ) -> Result<Self> {
        let scope = self.scope();
        let kept = self.slots.iter().enumerate().filter(|(_, slot)| match &slot.content {
            Content::Column(reference) => needed.contains(reference),
            Content::Computed(_) => true,
            Content::JoinKey => false,
        });
        let (mut expressions, mut slots): (Vec<_>, Vec<_>) =
            kept.map(|(position, slot)| (scope.column(position), slot.clone())).unzip();
        if let Some((content, expression)) = added {
            slots.push(Slot { content, sql_type: expression.column_type()? });
            expressions.push(expression);
        } else if slots.len() == self.slots.len() {
            return Ok(self);
        }
        let columns = expression::projection(expressions)?;
        let line = format!("Keep ({})", list(slots.iter().map(Slot::label)));
        self.slots = slots;
        Ok(self.then(line, |input| Node::Project { input, columns }))
    }
}

fn indented(root: String, lines: Vec<String>) -> Vec<String> {
    std::iter::once(root).chain(lines.into_iter().map(|line| format!("  {line}"))).collect()
}

pub(super) fn window_text(window: &Windowing) -> String {
    let mut text = match window.kind {
        WindowKind::Tumbling { size_ms } => format!("tumbling windows of {size_ms} ms"),
        WindowKind::Hopping { size_ms, advance_ms } => {
            format!("hopping windows of {size_ms} ms every {advance_ms} ms")
        }
        WindowKind::Session { gap_ms } => format!("sessions with a gap of {gap_ms} ms"),
    };
    text.extend(window.grace_ms.map(|ms| format!(", grace {ms} ms")));
    text
}
