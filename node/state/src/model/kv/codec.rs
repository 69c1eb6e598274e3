//! The encoding of operations on keys.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, Put, Range, SortOrder, SortTarget, Txn, TxnOp,
};
use crate::model::codec::{
    DecodeError, Result, TXN_DEPTH_MAX, get_bytes, get_flags, get_i64, get_len, get_u8, put_bytes, put_flags, put_i64,
    put_u64,
};

fn put_range_of_keys(out: &mut BytesMut, range: &KeyRange) {
    put_bytes(out, &range.key);
    put_bytes(out, &range.range_end);
}

fn get_range_of_keys(input: &mut Bytes) -> Result<KeyRange> {
    Ok(KeyRange { key: get_bytes(input, "key")?, range_end: get_bytes(input, "range_end")? })
}

pub(crate) fn put_put(out: &mut BytesMut, put: &Put) {
    let Put { key, value, lease, prev_kv, ignore_value, ignore_lease } = put;
    put_bytes(out, key);
    put_bytes(out, value);
    put_i64(out, *lease);
    put_flags(out, [*prev_kv, *ignore_value, *ignore_lease]);
}

pub(crate) fn get_put(input: &mut Bytes) -> Result<Put> {
    let key = get_bytes(input, "key")?;
    let value = get_bytes(input, "value")?;
    let lease = get_i64(input, "lease")?;
    let [prev_kv, ignore_value, ignore_lease] = get_flags(input, "put flags")?;
    Ok(Put { key, value, lease, prev_kv, ignore_value, ignore_lease })
}

pub(crate) fn put_delete(out: &mut BytesMut, delete: &DeleteRange) {
    let DeleteRange { range, prev_kv } = delete;
    put_range_of_keys(out, range);
    put_flags(out, [*prev_kv]);
}

pub(crate) fn get_delete(input: &mut Bytes) -> Result<DeleteRange> {
    let range = get_range_of_keys(input)?;
    let [prev_kv] = get_flags(input, "delete flags")?;
    Ok(DeleteRange { range, prev_kv })
}

fn put_range(out: &mut BytesMut, range: &Range) {
    let Range {
        range: keys,
        revision,
        limit,
        sort_order,
        sort_target,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    } = range;
    put_range_of_keys(out, keys);
    for number in [revision, limit, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] {
        put_i64(out, *number);
    }
    out.put_u8(match sort_order {
        SortOrder::None => 0,
        SortOrder::Ascend => 1,
        SortOrder::Descend => 2,
    });
    out.put_u8(match sort_target {
        SortTarget::Key => 0,
        SortTarget::Version => 1,
        SortTarget::CreateRevision => 2,
        SortTarget::ModRevision => 3,
        SortTarget::Value => 4,
    });
    put_flags(out, [*keys_only, *count_only]);
}

fn get_range(input: &mut Bytes) -> Result<Range> {
    let range = get_range_of_keys(input)?;
    let revision = get_i64(input, "revision")?;
    let limit = get_i64(input, "limit")?;
    let min_mod_revision = get_i64(input, "min_mod_revision")?;
    let max_mod_revision = get_i64(input, "max_mod_revision")?;
    let min_create_revision = get_i64(input, "min_create_revision")?;
    let max_create_revision = get_i64(input, "max_create_revision")?;
    let sort_order = match get_u8(input, "sort_order")? {
        0 => SortOrder::None,
        1 => SortOrder::Ascend,
        2 => SortOrder::Descend,
        got => return Err(DecodeError::Tag { field: "sort_order", got }),
    };
    let sort_target = match get_u8(input, "sort_target")? {
        0 => SortTarget::Key,
        1 => SortTarget::Version,
        2 => SortTarget::CreateRevision,
        3 => SortTarget::ModRevision,
        4 => SortTarget::Value,
        got => return Err(DecodeError::Tag { field: "sort_target", got }),
    };
    let [keys_only, count_only] = get_flags(input, "range flags")?;
    Ok(Range {
        range,
        revision,
        limit,
        sort_order,
        sort_target,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

pub(crate) fn put_txn(out: &mut BytesMut, txn: &Txn) {
    let Txn { compares, success, failure } = txn;
    put_u64(out, compares.len() as u64);
    for compare in compares {
        put_compare(out, compare);
    }
    for branch in [success, failure] {
        put_u64(out, branch.len() as u64);
        for op in branch {
            put_op(out, op);
        }
    }
}

pub(crate) fn get_txn(input: &mut Bytes, depth_left: usize) -> Result<Txn> {
    let Some(depth_left) = depth_left.checked_sub(1) else {
        let got = TXN_DEPTH_MAX as u64 + 1;
        return Err(DecodeError::TooLarge { field: "txn depth", got, limit: TXN_DEPTH_MAX });
    };
    let compares = (0..get_len(input, "compares")?).map(|_| get_compare(input)).collect::<Result<_>>()?;
    let success = get_ops(input, "success", depth_left)?;
    let failure = get_ops(input, "failure", depth_left)?;
    Ok(Txn { compares, success, failure })
}

fn get_ops(input: &mut Bytes, field: &'static str, depth_left: usize) -> Result<Vec<TxnOp>> {
    (0..get_len(input, field)?).map(|_| get_op(input, depth_left)).collect()
}

fn put_op(out: &mut BytesMut, op: &TxnOp) {
    match op {
        TxnOp::Range(range) => {
            out.put_u8(1);
            put_range(out, range);
        }
        TxnOp::Put(put) => {
            out.put_u8(2);
            put_put(out, put);
        }
        TxnOp::DeleteRange(delete) => {
            out.put_u8(3);
            put_delete(out, delete);
        }
        TxnOp::Txn(txn) => {
            out.put_u8(4);
            put_txn(out, txn);
        }
    }
}

fn get_op(input: &mut Bytes, depth_left: usize) -> Result<TxnOp> {
    Ok(match get_u8(input, "operation")? {
        1 => TxnOp::Range(get_range(input)?),
        2 => TxnOp::Put(get_put(input)?),
        3 => TxnOp::DeleteRange(get_delete(input)?),
        4 => TxnOp::Txn(get_txn(input, depth_left)?),
        got => return Err(DecodeError::Tag { field: "operation", got }),
    })
}

fn put_compare(out: &mut BytesMut, compare: &Compare) {
    let Compare { range, result, target } = compare;
    put_range_of_keys(out, range);
    out.put_u8(match result {
        CompareResult::Equal => 0,
        CompareResult::Greater => 1,
        CompareResult::Less => 2,
        CompareResult::NotEqual => 3,
    });
    let (tag, number) = match target {
        CompareTarget::Version(number) => (0, number),
        CompareTarget::CreateRevision(number) => (1, number),
        CompareTarget::ModRevision(number) => (2, number),
        CompareTarget::Lease(number) => (4, number),
        CompareTarget::Value(value) => {
            out.put_u8(3);
            put_bytes(out, value);
            return;
        }
    };
    out.put_u8(tag);
    put_i64(out, *number);
}

fn get_compare(input: &mut Bytes) -> Result<Compare> {
    let range = get_range_of_keys(input)?;
    let result = match get_u8(input, "compare result")? {
        0 => CompareResult::Equal,
        1 => CompareResult::Greater,
        2 => CompareResult::Less,
        3 => CompareResult::NotEqual,
        got => return Err(DecodeError::Tag { field: "compare result", got }),
    };
    let target = match get_u8(input, "compare target")? {
        0 => CompareTarget::Version(get_i64(input, "version")?),
        1 => CompareTarget::CreateRevision(get_i64(input, "create revision")?),
        2 => CompareTarget::ModRevision(get_i64(input, "mod revision")?),
        3 => CompareTarget::Value(get_bytes(input, "value")?),
        4 => CompareTarget::Lease(get_i64(input, "lease")?),
        got => return Err(DecodeError::Tag { field: "compare target", got }),
    };
    Ok(Compare { range, result, target })
}
