// Package robustness runs etcd's robustness suite on Instar. The traffic, the model and the validation are
// etcd's own packages. Its test function cannot be used, because that reads etcd's WAL, and most of its faults
// need etcd's failpoints.
//
// INSTAR_BINARY is the server. INSTAR_SEED repeats the choice of settings, but not the traffic.
package robustness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

const (
	// How long the traffic runs before the fault, and again after it.
	margin            = time.Second
	validationTimeout = 5 * time.Minute
)

type load struct {
	name    string
	traffic traffic.Traffic
	rate    traffic.KeyValue
}

var loads = []load{
	{"puts", traffic.EtcdPut, traffic.KeyValueHigh},
	{"leases", traffic.EtcdPutDeleteLease, traffic.KeyValueMedium},
	{"kubernetes-high", traffic.Kubernetes, traffic.KeyValueHigh},
	{"kubernetes-low", traffic.Kubernetes, traffic.KeyValueMedium},
}

func TestRobustness(t *testing.T) {
	e2e.BinPath.Etcd = os.Getenv("INSTAR_BINARY")
	require.NotEmpty(t, e2e.BinPath.Etcd, "set INSTAR_BINARY to the server")
	random := rand.New(rand.NewPCG(seed(t), 0))
	for _, fault := range faults {
		for _, load := range loads {
			config := clusterConfig(random, fault)
			t.Run(fmt.Sprintf("%s/%s", fault.name, load.name), func(t *testing.T) {
				check(t, config, fault, load)
			})
		}
	}
}

func seed(t *testing.T) uint64 {
	seed := rand.Uint64()
	if text := os.Getenv("INSTAR_SEED"); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "INSTAR_SEED")
	}
	t.Logf("INSTAR_SEED=%d", seed)
	return seed
}

func clusterConfig(random *rand.Rand, fault fault) *e2e.EtcdProcessClusterConfig {
	config := e2e.NewConfig(
		e2e.WithClusterSize(fault.members),
		// The proxy drops parts of streams, which only TLS detects.
		e2e.WithPeerProxy(true), e2e.WithIsPeerTLS(true), e2e.WithIsPeerAutoTLS(true),
		e2e.WithWatchProcessNotifyInterval(100*time.Millisecond),
		// A member that lags by 200 entries needs a snapshot.
		e2e.WithSnapshotCount(50+random.Uint64N(51)), e2e.WithSnapshotCatchUpEntries(100),
	)
	config.ServerConfig.TickMs = 30 + random.UintN(71)
	config.ServerConfig.ElectionMs = config.ServerConfig.TickMs * (6 + random.UintN(10))
	return config
}

func check(t *testing.T, config *e2e.EtcdProcessClusterConfig, fault fault, load load) {
	logger := zaptest.NewLogger(t)
	archive := archive{t.TempDir()}
	config.Logger, config.EnvVars = logger, archive.variables()
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(config))
	require.NoError(t, err)
	defer func() { assert.NoError(t, cluster.Close()) }()
	archive.awaitBase(t)

	reports := record(t, logger, cluster, fault.failpoint, load)
	archive.awaitRevision(t, report.OperationsMaxRevision(reports))
	assert.NoError(t, client.CheckEndOfTestHashKV(t.Context(), cluster))

	rules := validate.Config{ExpectRevisionUnique: load.traffic.ExpectUniqueRevision()}
	committed := archive.requests(t, logger)
	result := validate.ValidateAndReturnVisualize(logger, rules, reports, committed, validationTimeout)
	require.NoError(t, result.Error())
	// A validation that was skipped has no error either.
	for _, status := range []validate.Result{result.Linearization.Result, result.Watch, result.Serializable} {
		assert.Equal(t, validate.Success, status.Status)
	}
}

// record injects the fault during the traffic, and returns what all clients have seen.
func record(
	t *testing.T, logger *zap.Logger, cluster *e2e.EtcdProcessCluster, fault failpoint.Failpoint, load load,
) []report.ClientReport {
	ctx, cancel := context.WithCancel(t.Context())
	start, ids := time.Now(), identity.NewIDProvider()
	writers, watchers := client.NewSet(ids, start), client.NewSet(ids, start)
	injected, lastRevision := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	watched := make(chan error, 1)
	defer func() {
		cancel()
		// The injection must not log after the test has ended.
		for range injected {
		}
		writers.Close()
		watchers.Close()
	}()

	var ofFault []report.ClientReport
	go func() {
		defer close(injected)
		time.Sleep(margin)
		result, err := failpoint.Inject(ctx, t, logger, cluster, fault, start, ids)
		if assert.NoError(t, err) {
			ofFault = result.Client
			time.Sleep(margin)
			injected <- result.FailpointInjection
		}
	}()
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: cluster.EndpointsGRPC(), MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	}()
	// The suite fails below a rate, which depends on the host. Timing belongs in benchmarks.
	load.rate.MinimalQPS = 1
	profile := traffic.Profile{KeyValue: &load.rate, Watch: &traffic.WatchDefault, Compaction: &traffic.CompactionDefault}
	operations := traffic.SimulateTraffic(ctx, t, logger, cluster, profile, load.traffic, injected, writers)
	lastRevision <- report.OperationsMaxRevision(operations)
	require.NoError(t, <-watched)
	return slices.Concat(writers.Reports(), watchers.Reports(), ofFault)
}
