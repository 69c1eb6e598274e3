package quorate

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// markerCases is ../idempotency.json, which every client library with idempotency keys runs.
type markerCases struct {
	Markers []struct {
		Name, Digest string
		Shares       []struct {
			Participant string
			Operations  []listedOp
		}
	} `json:"idempotency_markers"`
}

type listedOp struct {
	Get, Put, Delete string
	RangeEnd         string `json:"range_end"`
	Then, Else       []listedOp
}

func buildOps(listed []listedOp) (ops []clientv3.Op) {
	for _, op := range listed {
		switch {
		case op.Get != "":
			ops = append(ops, clientv3.OpGet(op.Get))
		case op.Put != "":
			ops = append(ops, clientv3.OpPut(op.Put, "any value"))
		case op.Delete != "":
			ops = append(ops, clientv3.OpDelete(op.Delete, clientv3.WithRange(op.RangeEnd)))
		default:
			ops = append(ops, clientv3.OpTxn(nil, buildOps(op.Then), buildOps(op.Else)))
		}
	}
	return ops
}

func TestSharedMarkerValues(t *testing.T) {
	for _, c := range readJSON[markerCases]("../idempotency.json").Markers {
		t.Run(c.Name, func(t *testing.T) {
			var shares []Share
			for _, share := range c.Shares {
				shares = append(shares, On(share.Participant).Then(buildOps(share.Operations)...))
			}
			encoded, err := encodeShares(t.Context(), shares)
			check(err.asError())
			equal(t, digestOfWrites(encoded...), c.Digest)
		})
	}
}
