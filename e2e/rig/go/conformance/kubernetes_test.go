package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	writers = 4
	// Acknowledged objects between two kills or restarts. They show that the cluster serves with a member down.
	objectsPerPhase = 60
)

// objectFate is what the API server acknowledged for one object.
type objectFate struct {
	object configMap
	// A change was sent, but not acknowledged.
	maybeUpdated, maybeDeleted bool
	deleted                    bool
}

// writeObject creates an object, and then keeps, updates or deletes it depending on its number.
func writeObject(ctx context.Context, server *apiServer, number int64) (fate objectFate, err error) {
	name := fmt.Sprint("object-", number)
	object := configMap{objectMeta{Name: name}, map[string]string{"state": "created"}}
	if err = server.call(ctx, http.MethodPost, configMaps, object, &fate.object); err != nil {
		return fate, err
	}
	switch path := configMaps + "/" + name; number % 3 {
	case 1:
		object = configMap{fate.object.Metadata, map[string]string{"state": "updated"}}
		fate.maybeUpdated = server.call(ctx, http.MethodPut, path, object, &fate.object) != nil
	case 2:
		fate.deleted = server.call(ctx, http.MethodDelete, path, nil, nil) == nil
		fate.maybeDeleted = !fate.deleted
	}
	return fate, nil
}

// watchVersions records the resource version of every event on one watch, which is never reopened.
func watchVersions(t *testing.T, server *apiServer) *sync.Map {
	body, err := server.open(t.Context(), http.MethodGet, configMaps+"?watch=true", nil)
	require.NoError(t, err)
	var seen sync.Map
	go func() {
		defer body.Close()
		var event struct{ Object configMap }
		for events := json.NewDecoder(body); events.Decode(&event) == nil; {
			seen.Store(event.Object.Metadata.ResourceVersion, true)
		}
	}()
	return &seen
}

func TestKubernetes(t *testing.T) {
	cluster := startCluster(t)
	server := startAPIServer(t, cluster)
	watched := watchVersions(t, server)

	var (
		fates         []objectFate
		mutex         sync.Mutex
		sent, created atomic.Int64
		running       sync.WaitGroup
	)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range writers {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
				if fate, err := writeObject(t.Context(), server, sent.Add(1)); err == nil {
					mutex.Lock()
					fates = append(fates, fate)
					mutex.Unlock()
					created.Add(1)
				}
			}
		})
	}
	require.NoError(t, killInTurn(deadline(t), cluster, func() {
		goal := created.Load() + objectsPerPhase
		require.Eventually(t, func() bool { return created.Load() >= goal }, patience, 10*time.Millisecond)
	}))
	stop()
	running.Wait()
	t.Logf("%d of %d objects were acknowledged", len(fates), sent.Load())

	t.Run("WatchIsComplete", func(t *testing.T) {
		for _, fate := range fates {
			require.Eventually(t, func() bool {
				_, ok := watched.Load(fate.object.Metadata.ResourceVersion)
				return ok
			}, time.Minute, time.Millisecond, "no event for %v", fate.object)
		}
	})
	t.Run("NoObjectLost", func(t *testing.T) { checkObjects(t, fates, server.list(t)) })

	server.stop()
	require.NoError(t, cluster.Kill())
	require.NoError(t, cluster.Wait(deadline(t)))
	require.NoError(t, cluster.Start(deadline(t)))
	t.Run("NoObjectLostAfterKillingEverything", func(t *testing.T) {
		checkObjects(t, fates, startAPIServer(t, cluster, "--watch-cache=false").list(t))
	})
}

func checkObjects(t *testing.T, fates []objectFate, stored map[string]configMap) {
	for _, fate := range fates {
		found, exists := stored[fate.object.Metadata.Name]
		switch {
		case fate.deleted:
			require.False(t, exists, "%v was deleted", fate.object)
		case fate.maybeDeleted && !exists, fate.maybeUpdated && found.Data["state"] == "updated":
		default:
			require.Equal(t, fate.object, found)
		}
	}
}
