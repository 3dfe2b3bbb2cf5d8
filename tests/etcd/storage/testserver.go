// Stands in for k8s.io/apiserver/pkg/storage/etcd3/testserver, so that Kubernetes' storage tests use another store
// than an embedded etcd. ../suites.sh builds it.
//
// Each test runs $STORE_COMMAND with an empty directory in $DIR and the interval of progress notifications in
// $PROGRESS, connects to $STORE_URL, and kills the command afterwards.
package testserver

import (
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	recorders "k8s.io/apiserver/pkg/storage/testing"
)

func NewTestConfig(testing.TB) *embed.Config { return &embed.Config{} }

func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	url, progress := os.Getenv("STORE_URL"), "600s"
	if config != nil {
		progress = "1s"
	}
	store := exec.Command("sh", "-c", os.Getenv("STORE_COMMAND"))
	store.Env = append(os.Environ(), "DIR="+t.TempDir(), "PROGRESS="+progress)
	store.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(store.Start())
	t.Cleanup(func() { syscall.Kill(-store.Process.Pid, syscall.SIGKILL); store.Wait() })
	for tries := 0; ; tries++ {
		socket, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
		if err == nil || tries == 1000 {
			must(err)
			socket.Close()
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	c, err := kubernetes.New(etcd.Config{Endpoints: []string{url}})
	must(err)
	t.Cleanup(func() { c.Close() })
	_, err = c.KV.Get(t.Context(), "ready")
	must(err)
	c.KV, c.Kubernetes = recorders.NewKVRecorder(c.KV), recorders.NewKubernetesRecorder(c.Kubernetes)
	return c
}
