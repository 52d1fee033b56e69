package main

import (
	"context"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Content has the values of the clients' keys at one member, at the last revision. It is nil without an answer.
type Content map[string]string

func readContent(c *client, revision int64) (content Content) {
	eventually(func() bool {
		answer, err := within(patience, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return c.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))
		})
		if err != nil {
			return false
		}
		content = Content{}
		for _, pair := range answer.Kvs {
			content[string(pair.Key)] = short(pair.Value)
		}
		return true
	})
	return content
}

// checkWrites checks that each acknowledged write was done at its revision, that no write was done twice or
// without a request, and that in the end every member has the result of all of them.
func checkWrites(h *History, v *verdict) {
	told, requested := h.told(), map[[2]string]bool{}
	for _, op := range h.Operations {
		if op.Value == "" {
			continue
		}
		requested[[2]string{op.Key, op.Value}] = true
		at := told.revisionsOf(op.Key, op.Value)
		switch {
		case len(at) > 1:
			v.complain("%v was done more than once, at the revisions %v", op, at)
		case op.Wrote && !slices.Contains(at, op.Revision):
			v.complain("%v was acknowledged, and is lost", op)
		case op.Wrote:
			v.count("acknowledged writes", 1)
		case !op.isInDoubt() && len(at) > 0:
			v.complain("%v was denied, and done at revision %d", op, at[0])
		}
	}
	for key, events := range told {
		for _, event := range events {
			if strings.HasPrefix(key, prefix+"register/") && !requested[[2]string{key, event.Value}] {
				v.complain("nobody asked for %+v", event)
			}
		}
	}
	for member, content := range h.Contents {
		checkContent(h.Last, told, member, content, v)
	}
	v.require("acknowledged writes")
}

func checkContent(last int64, told told, member int, content Content, v *verdict) {
	if content == nil {
		v.complain("member %d does not answer a read in the end", member)
		return
	}
	for key := range told {
		if due := told.valueAt(key, last); strings.HasPrefix(key, prefix) && content[key] != due {
			v.complain("member %d ends with %q in %s, where %q was written last", member, content[key], key, due)
		}
	}
	for key := range content {
		if told[key] == nil {
			v.complain("member %d ends with %s, which was never written", member, key)
		}
	}
}
