package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// gatewayEvery is the number of steps of which one goes through the JSON gateway, if that has its RPC.
const gatewayEvery = 7

var gatewayPaths = map[string]string{
	kindRange:       "kv/range",
	kindPut:         "kv/put",
	kindDeleteRange: "kv/deleterange",
	kindTxn:         "kv/txn",
	kindCompact:     "kv/compaction",
	kindLeaseGrant:  "lease/grant",
	kindLeaseRevoke: "lease/revoke",
	kindTimeToLive:  "lease/timetolive",
	kindLeases:      "lease/leases",
	kindMemberList:  "cluster/member/list",
	kindStatus:      "maintenance/status",
	kindHashKV:      "maintenance/hashkv",
	kindAlarm:       "maintenance/alarm",
}

// fitsGateway reports whether JSON can express a step. It has no unknown fields.
func fitsGateway(op *Op) bool {
	return gatewayPaths[op.Kind] != "" && len(op.request().ProtoReflect().GetUnknown()) == 0
}

func newHTTPClient(endpoint string) (*http.Client, error) {
	connections := &http.Transport{}
	if strings.HasPrefix(endpoint, "https://") {
		config, err := transport.TLSInfo{TrustedCAFile: *flagCA, CertFile: *flagCert, KeyFile: *flagKey}.ClientConfig()
		if err != nil {
			return nil, err
		}
		connections.TLSClientConfig = config
	}
	return &http.Client{Transport: connections, Timeout: callTimeout}, nil
}

// viaGateway makes a unary call in JSON. A response with a field that etcd's schema lacks does not decode.
func (w *side) viaGateway(kind string, request proto.Message) answer {
	body, err := protojson.Marshal(request)
	if err != nil {
		return answer{err: err}
	}
	base := w.endpoint
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}

	reply, err := w.http.Post(base+"/v3/"+gatewayPaths[kind], "application/json", bytes.NewReader(body))
	if err != nil {
		return answer{err: err}
	}
	defer reply.Body.Close()
	if body, err = io.ReadAll(reply.Body); err != nil {
		return answer{err: err}
	}

	if reply.StatusCode == http.StatusOK {
		response := newResponse(kind)
		return answer{message: response, err: protojson.Unmarshal(body, response)}
	}
	var failure struct {
		Code    codes.Code
		Message string
	}
	if err := json.Unmarshal(body, &failure); err != nil {
		return answer{err: fmt.Errorf("%s: %q", reply.Status, body)}
	}
	return answer{err: status.Error(failure.Code, failure.Message), extra: []fieldText{{"HTTP status", reply.Status}}}
}
