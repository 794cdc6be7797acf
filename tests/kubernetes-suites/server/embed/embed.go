// Package embed has the part of etcd's package of that name that Kubernetes' storage tests use. It
// starts `instar --ephemeral` instead of an embedded server, so those tests run unchanged.
package embed

import (
	"bufio"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// Config has the settings that the tests change. Instar picks the ports and the directory itself.
type Config struct {
	Name, Dir, InitialCluster             string
	UnsafeNoFsync                         bool
	ZapLoggerBuilder                      any
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ClientTLSInfo                         transport.TLSInfo
	WatchProgressNotifyInterval           time.Duration
	QuotaBackendBytes                     int64
	MaxRequestBytes                       uint
}

func NewConfig() *Config { return &Config{} }

func (*Config) InitialClusterFromName(string) string { return "" }

func NewZapLoggerBuilder(logger any) any { return logger }

func (config *Config) flags() []string {
	flags := []string{
		"--ephemeral",
		fmt.Sprint("--watch-progress-notify-interval=", config.WatchProgressNotifyInterval),
		fmt.Sprint("--quota-backend-bytes=", config.QuotaBackendBytes),
	}
	if config.MaxRequestBytes != 0 {
		flags = append(flags, fmt.Sprint("--max-request-bytes=", config.MaxRequestBytes))
	}
	if tls := config.ClientTLSInfo; tls.CertFile != "" {
		flags = append(flags, "--listen-client-urls=https://127.0.0.1:0", "--cert-file="+tls.CertFile,
			"--key-file="+tls.KeyFile, "--trusted-ca-file="+tls.TrustedCAFile)
	}
	return flags
}

// Etcd is a running server. It also stands for etcd's types of the server and of its cluster.
type Etcd struct {
	Server *Etcd
	url    string
	stop   func()
	failed chan error
}

// StartEtcd runs the program that INSTAR_BINARY names, and returns once it is ready.
func StartEtcd(config *Config) (*Etcd, error) {
	command := exec.Command(os.Getenv("INSTAR_BINARY"), config.flags()...)
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}
	line, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		return nil, fmt.Errorf("instar printed no URL: %w", command.Wait())
	}
	server := &Etcd{url: strings.TrimSpace(line), failed: make(chan error, 1)}
	server.Server = server
	server.stop = sync.OnceFunc(func() {
		// If the server has exited already, Wait reports why.
		_ = command.Process.Signal(syscall.SIGTERM)
		server.failed <- command.Wait()
	})
	return server, nil
}

func (server *Etcd) Close()               { server.stop() }
func (server *Etcd) Stop()                { server.stop() }
func (server *Etcd) Err() <-chan error    { return server.failed }
func (server *Etcd) Cluster() *Etcd       { return server }
func (server *Etcd) ClientURLs() []string { return []string{server.url} }

func (*Etcd) ReadyNotify() <-chan struct{} {
	ready := make(chan struct{})
	close(ready)
	return ready
}
