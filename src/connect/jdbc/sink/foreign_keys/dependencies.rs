//! What makes the result of writing a table's row depend on other rows.

use std::collections::BTreeSet;

use tokio_postgres::Row;

/// Lists a kind, a name, columns and whether it is deferrable, for the table `$1` and the tables
/// below it. Foreign keys are found through their triggers, which a session may have disabled.
pub(in crate::sink) const SQL: &str = "
    WITH RECURSIVE below (oid) AS (
        SELECT to_regclass($1)::oid
        UNION SELECT unnest(ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = below.oid))
        FROM below),
    tree AS (SELECT ARRAY(TABLE below) AS oids)
    SELECT kind, '' AS name, '{}'::text[] AS columns, false
    FROM pg_class c, LATERAL (VALUES
        ('view', relkind NOT IN ('r', 'p')),
        ('function', EXISTS (
            SELECT FROM pg_constraint k
            JOIN pg_depend d ON d.classid = k.tableoid AND d.objid = k.oid
            WHERE conrelid = c.oid AND refclassid = 'pg_proc'::regclass) OR EXISTS (
            SELECT FROM pg_attrdef e
            JOIN pg_depend d ON d.classid = e.tableoid AND d.objid = e.oid
            WHERE adrelid = c.oid AND refclassid = 'pg_proc'::regclass)),
        ('rule', relhasrules AND relkind <> 'v'),
        ('policy', relrowsecurity AND row_security_active(c.oid)),
        ('referenced', EXISTS (SELECT FROM pg_trigger JOIN pg_constraint k ON k.oid = tgconstraint
                               WHERE tgrelid = c.oid AND confrelid = c.oid)),
        ('partitioned', relkind = 'p'),
        ('partition', relispartition),
        ('moves_by_delete',
         relkind = 'p' AND current_setting('server_version_num')::int < 150000),
        ('children', relkind = 'r' AND relhassubclass)) facts (kind, holds)
    WHERE c.oid = ANY ((SELECT oids FROM tree)::oid[]) AND holds
    UNION
    SELECT CASE WHEN indisunique AND indisexclusion THEN 'temporal' ELSE 'unique' END,
           CASE WHEN indisprimary AND indrelid = to_regclass($1) THEN 'primary' ELSE '' END,
           ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = indrelid AND indisunique
                   AND attnum = ANY ((indkey::int2[])[:indnkeyatts - 1])
                 ORDER BY array_position(indkey::int2[], attnum)),
           NOT indimmediate
    FROM pg_index
    WHERE indrelid = ANY ((SELECT oids FROM tree)::oid[]) AND (indisunique OR indisexclusion)
    UNION
    SELECT CASE WHEN tgconstraint = 0 OR NOT tgisinternal THEN 'code' ELSE tgfoid::regproc::text END,
           coalesce((SELECT format('%I of %s', conname, conrelid::regclass) FROM pg_constraint
                     WHERE oid = tgconstraint AND confdeltype IN ('c', 'n', 'd')), ''),
           ARRAY(SELECT attname::text FROM pg_constraint k
                 JOIN pg_attribute ON attrelid = confrelid AND attnum = ANY (confkey)
                 WHERE k.oid = tgconstraint ORDER BY 1),
           tgdeferrable AND tgisinternal
    FROM pg_trigger
    WHERE tgrelid = ANY ((SELECT oids FROM tree)::oid[]) AND tgenabled::text IN ('A',
        CASE current_setting('session_replication_role') WHEN 'replica' THEN 'R' ELSE 'O' END)
    UNION
    SELECT 'referrer',
           CASE WHEN has_table_privilege(conrelid, 'SELECT') AND NOT row_security_active(conrelid)
           THEN format('EXISTS (SELECT FROM %s c WHERE %s)', conrelid::regclass, (
               SELECT string_agg(format('t.%I OPERATOR(%s.%s) c.%I', pa.attname,
                                        oprnamespace::regnamespace, oprname, ca.attname), ' AND ')
               FROM unnest(conkey, confkey, conpfeqop) u (own, other, equality)
               JOIN pg_attribute ca ON (ca.attrelid, ca.attnum) = (conrelid, own)
               JOIN pg_attribute pa ON (pa.attrelid, pa.attnum) = (confrelid, other)
               JOIN pg_operator o ON o.oid = equality)) ELSE 'true' END,
           ARRAY[conrelid::text, confdeltype::text, confupdtype::text,
                 (SELECT coalesce(bool_or(indkey::int2[] && conkey), true)::text FROM pg_index
                  WHERE indrelid = conrelid AND indisunique),
                 (SELECT format('%s.%s', nspname, relname) FROM pg_class r
                  JOIN pg_namespace n ON n.oid = relnamespace WHERE r.oid = conrelid)], false
    FROM pg_trigger JOIN pg_constraint k ON k.oid = tgconstraint
    WHERE tgrelid = ANY ((SELECT oids FROM tree)::oid[]) AND confrelid = tgrelid
    UNION
    SELECT 'inherited', '', ARRAY(SELECT attname::text FROM pg_attribute
                                  WHERE attrelid = conrelid AND attnum = ANY (conkey) ORDER BY 1), false
    FROM pg_constraint WHERE conrelid = ANY ((SELECT oids FROM tree)::oid[])
      AND (confupdtype IN ('c', 'n', 'd') OR confdeltype = 'd')
    UNION
    SELECT 'root', root::oid::text, '{}', false FROM pg_partition_root(to_regclass($1)) root
    WHERE root IS NOT NULL
    UNION
    SELECT 'cascaded', '', '{}', false FROM pg_constraint
    WHERE conrelid = ANY ((SELECT oids FROM tree)::oid[]) AND confdeltype = 'c'
    ORDER BY 1, 2, 3, 4";

/// How the rows of a batch may be written without changing the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::sink) enum Order {
    /// Rows with different keys are independent.
    Free,
    /// In order. Consecutive rows may share a statement, because the table only checks them.
    Runs,
    /// In order, with one statement each.
    Single,
}

/// A unique or exclusion index.
#[derive(Debug, PartialEq, Eq)]
struct Unique {
    /// Two rows conflict only if these columns are equal.
    columns: Vec<String>,
    is_deferrable: bool,
    /// Whether unequal values can conflict, as with `WITHOUT OVERLAPS` or an index on a prefix.
    is_inexact: bool,
}

/// A foreign key to a table.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::sink) struct Referrer {
    /// The ID of the table that has it.
    pub(in crate::sink) child: i64,
    /// That table's schema and name, without quotes.
    pub(in crate::sink) child_name: String,
    /// The SQL condition that a row of the child refers to the row `t`. It is `true` if the user cannot
    /// see all of those rows.
    pub(in crate::sink) condition: String,
    pub(in crate::sink) has_delete_action: bool,
    pub(in crate::sink) has_update_action: bool,
    /// Whether its columns may be in a unique index of the child.
    pub(in crate::sink) is_in_key: bool,
}

impl Referrer {
    /// Whether its `ON UPDATE` action can change a key or another unique value.
    pub(in crate::sink) const fn changes_keys(&self) -> bool {
        self.has_update_action && self.is_in_key
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts from the catalog")]
pub(in crate::sink) struct Dependencies {
    /// A trigger, rule, view, policy or user's function can read or write any row.
    pub(in crate::sink) runs_code: bool,
    /// The same without functions, which run whatever the session's replication role is.
    pub(in crate::sink) intercepts_writes: bool,
    /// Or a foreign table.
    pub(in crate::sink) is_view: bool,
    pub(in crate::sink) has_policies: bool,
    pub(in crate::sink) has_children: bool,
    pub(in crate::sink) has_deferrable: bool,
    pub(in crate::sink) is_partitioned: bool,
    /// Also set for a table that has partitions.
    pub(in crate::sink) is_partition: bool,
    /// The ID of the top table of its partition tree.
    pub(in crate::sink) root: Option<i64>,
    /// Before PostgreSQL 15, an update that moves a row to another partition causes its `ON DELETE`
    /// actions.
    pub(in crate::sink) moves_by_delete: bool,
    pub(in crate::sink) referrers: Vec<Referrer>,
    /// Whether an `ON DELETE SET DEFAULT` can change a key or another unique value.
    pub(in crate::sink) delete_changes_keys: bool,
    /// The foreign keys with an `ON DELETE` action, from or to this table.
    pub(in crate::sink) actions: Vec<String>,
    pub(in crate::sink) has_rules: bool,
    pub(in crate::sink) is_referenced: bool,
    /// Not if the session has disabled its triggers.
    pub(in crate::sink) has_foreign_key: bool,
    pub(in crate::sink) has_delete_action: bool,
    pub(in crate::sink) is_deleted_by_cascade: bool,
    /// In the order of its index. Empty if there is none, or if it is inexact.
    pub(in crate::sink) primary_key: Vec<String>,
    /// The columns whose update changes other rows.
    pub(super) propagated: Vec<String>,
    /// The columns to which an action of a parent can give another value than null.
    pub(super) inherited: Vec<String>,
    uniques: Vec<Unique>,
}

impl Dependencies {
    /// Reads the result of [`SQL`].
    pub(in crate::sink) fn new(rows: &[Row]) -> Result<Self, tokio_postgres::Error> {
        let mut found = Self::default();
        for row in rows {
            let (kind, name): (&str, String) = (row.try_get(0)?, row.try_get(1)?);
            let (columns, is_deferrable): (Vec<String>, bool) = (row.try_get(2)?, row.try_get(3)?);
            found.has_deferrable |= is_deferrable;
            match kind {
                "unique" | "temporal" => {
                    let is_inexact = kind == "temporal";
                    if name == "primary" && !is_inexact {
                        found.primary_key.clone_from(&columns);
                    }
                    found.uniques.push(Unique { columns, is_deferrable, is_inexact });
                }
                "children" => found.has_children = true,
                "partitioned" => found.is_partitioned = true,
                "partition" => found.is_partition = true,
                "moves_by_delete" => found.moves_by_delete = true,
                "root" => found.root = name.parse().ok(),
                "referrer" => found.add_referrer(name, &columns),
                "inherited" => found.inherited.extend(columns),
                "referenced" => found.is_referenced = true,
                "cascaded" => found.is_deleted_by_cascade = true,
                "unique_key_recheck" => {}
                _ if kind.contains("RI_FKey_") => {
                    found.has_foreign_key = true;
                    let is_action = kind.contains("_cascade_") || kind.contains("_set");
                    found.has_delete_action |= is_action && kind.contains("_del");
                    if is_action && kind.contains("_upd") {
                        found.propagated.extend(columns);
                    }
                    if !name.is_empty() && !found.actions.contains(&name) {
                        found.actions.push(name);
                    }
                }
                _ => {
                    found.runs_code = true;
                    found.intercepts_writes |= kind != "function";
                    found.is_view |= kind == "view";
                    found.has_rules |= kind == "rule";
                    found.has_policies |= kind == "policy";
                }
            }
        }
        Ok(found)
    }

    /// `facts` has the child's ID, the codes of both rules, whether its columns are in a unique index,
    /// and its name.
    fn add_referrer(&mut self, condition: String, facts: &[String]) {
        let [child, on_delete, on_update, is_in_key, child_name] = facts else { return };
        let is_action = |code: &str| matches!(code, "c" | "n" | "d");
        let is_in_key = is_in_key == "true";
        self.delete_changes_keys |= is_in_key && on_delete == "d";
        self.referrers.push(Referrer {
            child: child.parse().unwrap_or_default(),
            child_name: child_name.clone(),
            condition,
            has_delete_action: is_action(on_delete),
            has_update_action: is_action(on_update),
            is_in_key,
        });
    }

    /// Adds an index of MySQL.
    pub(in crate::sink) fn add_unique(&mut self, columns: Vec<String>, is_inexact: bool) {
        self.uniques.push(Unique { columns, is_deferrable: false, is_inexact });
    }

    /// Adds a foreign key of MySQL. `referring` has its columns if this table is the child, and
    /// `referenced` has those of the parent if it is the parent.
    pub(in crate::sink) fn add_foreign_key(
        &mut self,
        name: &str,
        key: Referrer,
        cascades: bool,
        referring: Option<Vec<String>>,
        referenced: Option<Vec<String>>,
    ) {
        self.has_foreign_key = true;
        self.is_deleted_by_cascade |= referring.is_some() && cascades;
        self.inherited.extend(referring.filter(|_| key.has_update_action).unwrap_or_default());
        self.actions.extend(key.has_delete_action.then(|| name.to_owned()));
        if let Some(columns) = referenced {
            self.has_delete_action |= key.has_delete_action;
            self.propagated.extend(columns.into_iter().filter(|_| key.has_update_action));
            self.referrers.push(key);
        }
    }

    /// Whether inserting a second row with the same `key` violates an index.
    pub(in crate::sink) fn has_unique_within(&self, key: &[&str]) -> bool {
        self.uniques.iter().any(|unique| unique.columns.iter().all(|it| key.contains(&it.as_str())))
    }

    /// Whether an index has exactly the columns of `key`.
    pub(in crate::sink) fn has_unique_on(&self, key: &[&str]) -> bool {
        self.uniques.iter().any(|unique| unique.is_on(key))
    }

    /// The columns of all unique indexes.
    pub(in crate::sink) fn unique_columns(&self) -> BTreeSet<&str> {
        self.uniques.iter().flat_map(|unique| &unique.columns).map(String::as_str).collect()
    }

    /// Whether only rows with the same `key` can violate an index.
    pub(in crate::sink) fn conflicts_only_on(&self, key: &[&str]) -> bool {
        self.uniques.iter().all(|unique| unique.is_plain() && unique.includes(key))
    }

    /// The order for rows that the columns `key` identify.
    pub(in crate::sink) fn order(&self, key: &[&str], is_delete: bool) -> Order {
        let is_propagated = |column: &String| !key.contains(&column.as_str());
        let has_action = match is_delete {
            true => self.has_delete_action,
            false => self.propagated.iter().any(is_propagated),
        };
        if self.runs_code || has_action {
            Order::Single
        } else if self.has_foreign_key || !self.conflicts_only_on(key) {
            Order::Runs
        } else {
            Order::Free
        }
    }

    /// Whether PostgreSQL rejects `ON CONFLICT` for this key.
    pub(in crate::sink) fn rejects_on_conflict(&self, key: &[&str]) -> bool {
        self.has_rules || self.uniques.iter().any(|one| !one.is_plain() && one.is_on(key))
    }

    /// Whether a disabled foreign key refers to the table. It still prevents a `TRUNCATE`.
    pub(in crate::sink) const fn is_referenced_without_checks(&self) -> bool {
        self.is_referenced && !self.has_foreign_key
    }

    /// Whether a cascade can delete a row and pass on to the rows that refer to it. A later record
    /// of that row restores only the row itself.
    pub(in crate::sink) const fn passes_cascades_on(&self) -> bool {
        self.is_deleted_by_cascade && self.has_delete_action
    }
}

impl Unique {
    const fn is_plain(&self) -> bool {
        !self.is_deferrable && !self.is_inexact
    }

    fn is_on(&self, key: &[&str]) -> bool {
        self.columns.len() == key.len() && self.includes(key)
    }

    fn includes(&self, key: &[&str]) -> bool {
        key.iter().all(|name| self.columns.iter().any(|column| column == name))
    }
}
