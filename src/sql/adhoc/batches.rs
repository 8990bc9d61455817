//! Keeps batches of large rows small, between operators and on the way to the client.

use std::sync::Arc;

use datafusion::{
    arrow::array::{Array as _, ArrayRef, AsArray as _, RecordBatch},
    common::tree_node::{Transformed, TransformedResult as _, TreeNode as _},
    error::Result,
    physical_expr::Partitioning,
    physical_plan::{ExecutionPlan, filter::FilterExec, repartition::RepartitionExec},
};

use crate::model::Value;

/// The approximate size of the rows that are converted at a time.
const SLICE_BYTES: usize = 4 << 20;

type Plan = Arc<dyn ExecutionPlan>;

/// Stops operators from combining small batches, which may have large rows, into full ones. With a
/// batch size of 1, they pass each batch on whole. The plan must not be optimized afterwards.
pub(super) fn unbuffered(plan: Plan) -> Result<Plan> {
    let replace = |plan: Plan| {
        let replaced: Plan = if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            Arc::new(filter.with_batch_size(1)?)
        } else if let Some(repartition) = plan.downcast_ref::<RepartitionExec>()
            && matches!(repartition.partitioning(), Partitioning::RoundRobinBatch(_))
        {
            Arc::new(repartition.clone().with_batch_size(1)?)
        } else {
            return Ok(Transformed::no(plan));
        };
        Ok(Transformed::yes(replaced))
    };
    plan.transform_up(replace).data()
}

/// Splits a result into parts that are not empty. Its columns can share one array, which their
/// conversion to rows copies for each of them.
pub(super) fn slices(batch: RecordBatch) -> impl Iterator<Item = Result<RecordBatch>> {
    let rows = batch.num_rows();
    let cells = rows * batch.num_columns() * size_of::<Value>();
    let copied = batch.columns().iter().map(size).fold(cells, usize::saturating_add);
    let step = (rows / copied.div_ceil(SLICE_BYTES).max(1)).max(1);
    (0..rows).step_by(step).map(move |start| Ok(batch.slice(start, step.min(rows - start))))
}

/// The bytes of an array's values, with each reference to a shared string counted.
fn size(array: &ArrayRef) -> usize {
    let rows = array.len();
    if let Some(views) = array.as_string_view_opt() {
        return rows * 16 + views.iter().flatten().map(str::len).sum::<usize>();
    }
    if let Some(list) = array.as_list_opt::<i32>() {
        let (start, end) = (list.offsets()[0] as usize, list.offsets()[rows] as usize);
        return rows * 4 + size(&list.values().slice(start, end - start));
    }
    if let Some(map) = array.as_map_opt() {
        let (start, end) = (map.offsets()[0] as usize, map.offsets()[rows] as usize);
        let part = |values: &ArrayRef| size(&values.slice(start, end - start));
        return rows * 4 + part(map.keys()) + part(map.values());
    }
    if let Some(members) = array.as_struct_opt() {
        return members.columns().iter().map(size).fold(rows, usize::saturating_add);
    }
    // An array of nulls has no buffer.
    array.to_data().get_slice_memory_size().unwrap_or(usize::MAX / 2).max(rows)
}
