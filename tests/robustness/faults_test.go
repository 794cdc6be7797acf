// The faults that are injected: those of etcd's suite that need no failpoint in the server, and some more.

package robustness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
)

type fault struct {
	name      string
	members   int
	failpoint failpoint.Failpoint
}

var faults = []fault{
	{"kill-alone", 1, failpoint.KillFailpoint},
	{"defragment-alone", 1, onMember(defragment)},
	{"kill", 3, failpoint.KillFailpoint},
	{"restart", 3, onMember(restart)},
	{"freeze", 3, onMember(freeze)},
	{"defragment", 3, onMember(defragment)},
	{"replace", 3, failpoint.MemberReplace},
	{"partition", 3, failpoint.BlackholePeerNetwork},
	{"delay", 3, failpoint.DelayPeerNetwork},
	{"drop", 3, failpoint.DropPeerNetwork},
	{"snapshot", 3, onMember(stopUntilSnapshot)},
}

// onMember is a failpoint that acts on a random member.
type onMember func(context.Context, *e2e.EtcdProcessCluster, e2e.EtcdProcess) error

func (act onMember) Inject(
	ctx context.Context, _ *testing.T, _ *zap.Logger, cluster *e2e.EtcdProcessCluster, _ time.Time, _ identity.Provider,
) ([]report.ClientReport, error) {
	return nil, act(ctx, cluster, cluster.Procs[rand.IntN(len(cluster.Procs))])
}

func (onMember) Name() string { return "a fault of one member" }

func (onMember) Available(e2e.EtcdProcessClusterConfig, e2e.EtcdProcess, traffic.Profile) bool {
	return true
}

func restart(ctx context.Context, _ *e2e.EtcdProcessCluster, member e2e.EtcdProcess) error {
	return member.Restart(ctx)
}

// freeze lasts for longer than an election timeout.
func freeze(_ context.Context, cluster *e2e.EtcdProcessCluster, member e2e.EtcdProcess) error {
	if err := member.Pause(); err != nil {
		return err
	}
	time.Sleep(3 * time.Duration(cluster.Cfg.ServerConfig.ElectionMs) * time.Millisecond)
	return member.Resume()
}

func defragment(ctx context.Context, _ *e2e.EtcdProcessCluster, member e2e.EtcdProcess) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: member.EndpointsGRPC(), Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	_, err = client.Defragment(ctx, member.EndpointsGRPC()[0])
	return errors.Join(err, client.Close())
}

// stopUntilSnapshot starts the member again when the others have purged the entries that it lacks.
func stopUntilSnapshot(ctx context.Context, cluster *e2e.EtcdProcessCluster, member e2e.EtcdProcess) error {
	if err := member.Stop(); err != nil {
		return err
	}
	for _, other := range cluster.Procs {
		if other == member {
			continue
		}
		// The stopped member may also have entries that are not committed yet.
		const uncommitted = 100
		committed, err := gauge(other, "etcd_server_proposals_committed_total")
		for first := 0.0; err == nil && first <= committed+uncommitted; {
			time.Sleep(100 * time.Millisecond)
			first, err = gauge(other, "instar_log_first_index")
			err = errors.Join(err, ctx.Err())
		}
		if err != nil {
			return err
		}
	}
	return member.Start(ctx)
}

func gauge(member e2e.EtcdProcess, name string) (float64, error) {
	families, err := e2e.GetMetrics(member.EndpointsHTTP()[0] + "/metrics")
	if err != nil {
		return 0, err
	}
	if len(families[name].GetMetric()) != 1 {
		return 0, fmt.Errorf("the member has no metric %s", name)
	}
	return families[name].GetMetric()[0].GetGauge().GetValue(), nil
}
