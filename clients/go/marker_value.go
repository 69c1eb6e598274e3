package quorate

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate.dev/client/quoratepb"
)

// updateMarkerValue is the value of an update's marker. It is no digest, because a repeat may write other keys.
const updateMarkerValue = "update"

// writeTarget is what one put or delete addresses.
type writeTarget struct{ participant, key, rangeEnd string }

func (a writeTarget) compare(b writeTarget) int {
	return cmp.Or(cmp.Compare(a.participant, b.participant), cmp.Compare(a.key, b.key), cmp.Compare(a.rangeEnd, b.rangeEnd))
}

// writeTargets lists the targets of the puts and deletes in ops, including both branches of nested Txns.
func writeTargets(participant string, ops []*pb.RequestOp) (targets []writeTarget) {
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			targets = append(targets, writeTarget{participant, string(put.Key), ""})
		} else if deletion := op.GetRequestDeleteRange(); deletion != nil {
			targets = append(targets, writeTarget{participant, string(deletion.Key), string(deletion.RangeEnd)})
		} else if nested := op.GetRequestTxn(); nested != nil {
			targets = append(targets, writeTargets(participant, slices.Concat(nested.Success, nested.Failure))...)
		}
	}
	return targets
}

// digestOfWrites returns the value of the marker for a call with these shares. All client libraries compute the same.
func digestOfWrites(shares ...*quoratepb.Share) string {
	var targets []writeTarget
	for _, share := range shares {
		targets = append(targets, writeTargets(share.Participant, share.Operations)...)
	}
	slices.SortFunc(targets, writeTarget.compare)
	var encoded []byte
	for _, target := range slices.Compact(targets) {
		for _, field := range []string{target.participant, target.key, target.rangeEnd} {
			encoded = append(binary.BigEndian.AppendUint64(encoded, uint64(len(field))), field...)
		}
	}
	digest := sha256.Sum256(encoded)
	return hex.EncodeToString(digest[:])
}
