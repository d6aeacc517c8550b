package apiserver

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
)

// BreakWatches ends all watches: by turns in order, as too old, and in the middle of an event.
func (s *Server) BreakWatches() {
	s.lock.Lock()
	defer s.lock.Unlock()
	close(s.breaks)
	s.breaks = make(chan struct{})
}

var broken atomic.Int32

// A tap takes the events of the mock, which writes them from whichever request made the change.
type tap struct {
	http.ResponseWriter
	ctx    context.Context
	events chan []byte
}

func (t tap) Write(event []byte) (int, error) {
	select {
	case t.events <- bytes.Clone(event):
		return len(event), nil
	case <-t.ctx.Done():
		return 0, t.ctx.Err()
	}
}

func (s *Server) watch(w http.ResponseWriter, r *http.Request) error {
	heard := tap{httptest.NewRecorder(), r.Context(), make(chan []byte, 4096)}
	// The mock begins with all that there is, and does not lock for that.
	s.lock.Lock()
	there, err := s.ask(http.MethodGet, r.URL.Path, nil)
	if err == nil {
		go s.mock.ServeHTTP(heard, httptest.NewRequest(http.MethodGet, r.URL.Path+"?watch=true", nil))
		for range there.Object["items"].([]any) {
			select {
			case event := <-heard.events:
				_, _ = w.Write(event)
			case <-r.Context().Done():
			}
		}
	}
	breaks := s.breaks
	s.lock.Unlock()
	for err == nil {
		w.(http.Flusher).Flush()
		select {
		case event := <-heard.events:
			if !s.Deaf.Load() {
				_, _ = w.Write(event)
			}
		case <-r.Context().Done():
			return nil
		case <-breaks:
			switch broken.Add(1) % 3 {
			case 1:
				_, _ = io.WriteString(w, `{"type":"ERROR","object":{"apiVersion":"v1","kind":"Status","status":"Failure","reason":"Expired","code":410}}`+"\n")
			case 2:
				_, _ = io.WriteString(w, `{"type":"MODI`)
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler)
			}
			return nil
		}
	}
	return err
}
