//! The encoding of operations on keys.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, Put, Range, SortOrder, SortTarget, Txn, TxnOp,
};
use crate::model::codec::{DecodeError, Result, TXN_DEPTH_MAX, get_len, get_u8, put_u64};
use crate::model::layout::{StoredField, bounded, layout};

layout!(struct KeyRange { key, range_end });
layout!(struct Put { key, value, lease } flags [prev_kv, ignore_value, ignore_lease]);
layout!(struct DeleteRange { range, prev_kv });
layout!(struct Range {
    range, revision, limit, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision, sort_order, sort_target
} flags [keys_only, count_only]);
layout!(enum SortOrder { 0 => None, 1 => Ascend, 2 => Descend });
layout!(enum SortTarget { 0 => Key, 1 => Version, 2 => CreateRevision, 3 => ModRevision, 4 => Value });
layout!(struct Compare { range, result, target });
layout!(enum CompareResult { 0 => Equal, 1 => Greater, 2 => Less, 3 => NotEqual });
layout!(enum CompareTarget {
    0 => Version(version),
    1 => CreateRevision(revision),
    2 => ModRevision(revision),
    3 => Value(value),
    4 => Lease(lease),
});

/// Transactions can be nested, so their decoder counts the levels.
impl StoredField for Txn {
    fn put(&self, out: &mut BytesMut) {
        let Txn { compares, success, failure } = self;
        bounded::put(compares, out);
        for branch in [success, failure] {
            put_u64(out, branch.len() as u64);
            branch.iter().for_each(|op| put_op(out, op));
        }
    }
    fn get_field(input: &mut Bytes, _: &'static str) -> Result<Txn> {
        get_txn(input, TXN_DEPTH_MAX)
    }
}

fn get_txn(input: &mut Bytes, depth_left: usize) -> Result<Txn> {
    let Some(depth_left) = depth_left.checked_sub(1) else {
        let got = TXN_DEPTH_MAX as u64 + 1;
        return Err(DecodeError::TooLarge { field: "txn depth", got, limit: TXN_DEPTH_MAX });
    };
    let compares = bounded::get(input, "compares")?;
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
            range.put(out);
        }
        TxnOp::Put(put) => {
            out.put_u8(2);
            put.put(out);
        }
        TxnOp::DeleteRange(delete) => {
            out.put_u8(3);
            delete.put(out);
        }
        TxnOp::Txn(txn) => {
            out.put_u8(4);
            txn.put(out);
        }
    }
}

fn get_op(input: &mut Bytes, depth_left: usize) -> Result<TxnOp> {
    Ok(match get_u8(input, "operation")? {
        1 => TxnOp::Range(Range::get(input)?),
        2 => TxnOp::Put(Put::get(input)?),
        3 => TxnOp::DeleteRange(DeleteRange::get(input)?),
        4 => TxnOp::Txn(get_txn(input, depth_left)?),
        got => return Err(DecodeError::Tag { field: "operation", got }),
    })
}
