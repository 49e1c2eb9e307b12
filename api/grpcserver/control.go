package grpcserver

import (
	"encoding/binary"
	"errors"
	"math"
	"time"

	"golang.org/x/net/http2"
)

func (c *conn) onSettings(f frame, p []byte) error {
	switch {
	case f.stream != 0:
		return breaks(http2.ErrCodeProtocol, "SETTINGS with a stream ID")
	case f.flags.Has(http2.FlagSettingsAck):
		if len(p) != 0 {
			return breaks(http2.ErrCodeFrameSize, "SETTINGS acknowledgement with a payload")
		}
		return nil
	case len(p)%6 != 0:
		return breaks(http2.ErrCodeFrameSize, "invalid SETTINGS length")
	}
	c.mu.Lock()
	for ; len(p) > 0; p = p[6:] {
		id, value := http2.SettingID(binary.BigEndian.Uint16(p)), binary.BigEndian.Uint32(p[2:])
		if err := (http2.Setting{ID: id, Val: value}).Valid(); err != nil {
			c.mu.Unlock()
			code := http2.ErrCodeProtocol
			if id == http2.SettingInitialWindowSize {
				code = http2.ErrCodeFlowControl
			}
			return breaks(code, "a setting is out of range")
		}
		switch id {
		case http2.SettingHeaderTableSize:
			c.encoder.resize(value)
		case http2.SettingInitialWindowSize:
			if !c.resizeWindows(int64(value)) {
				c.mu.Unlock()
				return breaks(http2.ErrCodeFlowControl, "flow control window overflow")
			}
		}
	}
	c.mu.Unlock()
	return c.reply(
		func(b []byte) []byte { return appendFrame(b, 0, http2.FrameSettings, http2.FlagSettingsAck, 0) },
	)
}

// resizeWindows changes the windows of all streams by as much as the client has changed that of new ones. It
// returns false if one is too large. conn.mu must be held.
func (c *conn) resizeWindows(initial int64) bool {
	change := initial - c.initial
	c.initial = initial
	for _, s := range c.calls {
		if s.window += change; s.window > windowMax {
			return false
		}
		c.makeReady(s)
	}
	return true
}

func (c *conn) onWindowUpdate(f frame, p []byte) error {
	if len(p) != 4 {
		return breaks(http2.ErrCodeFrameSize, "invalid WINDOW_UPDATE length")
	}
	n := int64(binary.BigEndian.Uint32(p) & idMax)
	if f.stream > c.last || f.stream != 0 && f.stream%2 == 0 {
		return breaks(http2.ErrCodeProtocol, "WINDOW_UPDATE on an idle stream")
	}
	c.mu.Lock()
	if f.stream == 0 {
		c.window += n
		ok := n > 0 && c.window <= windowMax
		c.wakes = c.wakes || len(c.ready) > 0
		c.mu.Unlock()
		switch {
		case n == 0:
			return breaks(http2.ErrCodeProtocol, "WINDOW_UPDATE with a zero increment")
		case !ok:
			return breaks(http2.ErrCodeFlowControl, "flow control window overflow")
		}
		return nil
	}
	s := c.calls[f.stream]
	if s == nil {
		c.mu.Unlock()
		if n == 0 {
			return c.reply(func(b []byte) []byte { return appendReset(b, f.stream, http2.ErrCodeProtocol) })
		}
		return nil
	}
	s.window += n
	ok := s.window <= windowMax
	c.makeReady(s)
	c.wakes = c.wakes || s.queues
	c.mu.Unlock()
	switch {
	case n == 0:
		return c.reset(s, http2.ErrCodeProtocol)
	case !ok:
		return c.reset(s, http2.ErrCodeFlowControl)
	}
	return nil
}

// ping is a ping by which gRPC's client measures its bandwidth. It sends one with nearly each answer that
// comes alone, and each acknowledgement would cost a write and a wake-up of the client. So it travels with a
// later answer. The client measures nothing until then.
type ping struct {
	held  bool
	since time.Time
	sent  int // bytes since then
}

const (
	joinAfter = time.Second
	joinBytes = 16 << 10
)

var bandwidthPing = [8]byte{2, 4, 16, 16, 9, 14, 7, 7}

// join appends the acknowledgement to what is written, if it is due.
func (p *ping) join(b []byte, pieces []piece) []byte {
	if !p.held {
		return b
	}
	p.sent += len(b)
	for i := range pieces {
		p.sent += pieces[i].to - pieces[i].from
	}
	if p.sent < joinBytes && time.Since(p.since) < joinAfter {
		return b
	}
	*p = ping{}
	return appendPing(b, http2.FlagPingAck, bandwidthPing[:])
}

// drainPing is sent after the first GOAWAY. Once it is acknowledged, the client begins no more calls.
var drainPing = [8]byte{'d', 'r', 'a', 'i', 'n'}

// probePing asks whether the client is running. At most one is in flight.
var probePing = [8]byte{'p', 'r', 'o', 'b', 'e'}

// probe returns a channel that is closed when the client next answers a probePing.
func (c *conn) probe() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.probed == nil {
		c.probed = make(chan struct{})
		c.out = appendPing(c.out, 0, probePing[:])
		c.startWriter()
	}
	return c.probed
}

func (c *conn) endProbe() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.probed != nil {
		close(c.probed)
		c.probed = nil
	}
}

func (c *conn) onPing(f frame, p []byte) error {
	switch {
	case f.stream != 0:
		return breaks(http2.ErrCodeProtocol, "PING with a stream ID")
	case len(p) != 8:
		return breaks(http2.ErrCodeFrameSize, "invalid PING length")
	case f.flags.Has(http2.FlagPingAck):
		switch [8]byte(p) {
		case drainPing:
			c.srv.run(c.endDrain)
		case probePing:
			c.endProbe()
		}
		return nil
	}
	c.mu.Lock()
	if [8]byte(p) == bandwidthPing {
		if !c.bandwidth.held {
			c.bandwidth = ping{held: true, since: time.Now()}
		}
		c.mu.Unlock()
		return nil
	}
	calls, spoke := len(c.calls), c.spoke
	c.spoke = false
	c.mu.Unlock()
	if !c.pings.allow(c.srv.cfg.MinPing, calls, spoke, time.Now()) {
		return breaks(http2.ErrCodeEnhanceYourCalm, "too_many_pings")
	}
	return c.reply(func(b []byte) []byte { return appendPing(b, http2.FlagPingAck, p) })
}

// pingPolicy counts pings that come too early. gRPC's clients know the text of the error, and ping less often
// then.
type pingPolicy struct {
	last    time.Time
	strikes int
	// idleAllowed lets a client without calls ping as often as others. etcd does so over TLS.
	idleAllowed bool
}

const (
	strikesMax = 2
	idlePing   = 2 * time.Hour // between pings of a client without calls
)

// allow reports whether the client may go on. spoke says that something was sent to it since the last ping.
func (p *pingPolicy) allow(least time.Duration, calls int, spoke bool, now time.Time) bool {
	if calls == 0 && !p.idleAllowed {
		least = idlePing
	}
	if spoke {
		p.strikes = 0
	} else if now.Sub(p.last) < least {
		p.strikes++
	}
	p.last = now
	return p.strikes <= strikesMax
}

// keepAlive pings the client when it has been silent for Keepalive.Time, and ends the connection if it stays silent.
func (c *conn) keepAlive() *time.Timer {
	k := c.srv.cfg.Keepalive
	var pinged time.Duration // since c.opened
	var t *time.Timer
	t = time.AfterFunc(math.MaxInt64, func() {
		heard, now := time.Duration(c.heard.Load()), time.Since(c.opened)
		switch waits := pinged > heard; {
		case c.ctx.Err() != nil:
		case waits && now-pinged >= k.Timeout:
			c.fail(errors.New("keepalive ping timed out"))
		case waits: // if the response arrives, the next ping may be due before the timeout
			t.Reset(min(k.Time, k.Timeout-(now-pinged)))
		case now-heard < k.Time:
			t.Reset(k.Time - (now - heard))
		default:
			pinged = now
			c.mu.Lock()
			c.out = appendPing(c.out, 0, make([]byte, 8))
			c.mu.Unlock()
			t.Reset(min(k.Time, k.Timeout))
			c.flush()
		}
	})
	t.Reset(k.Time)
	return t
}

const (
	// drainTimeout is how long the client may take to answer the ping of drain.
	drainTimeout = 5 * time.Second
	// leaveTimeout is how long it may then take to close the connection after its last call.
	leaveTimeout = time.Second
)

// drain asks the client to use another connection. Calls that are on their way are still served.
func (c *conn) drain() {
	c.mu.Lock()
	c.out = appendPing(appendGoAway(c.out, idMax, http2.ErrCodeNo, ""), 0, drainPing[:])
	c.mu.Unlock()
	time.AfterFunc(drainTimeout, c.endDrain)
	c.flush()
}

// endDrain refuses new calls. The client closes the connection after the last one that it has.
func (c *conn) endDrain() {
	c.mu.Lock()
	if !c.draining {
		c.draining = true
		c.out = appendGoAway(c.out, c.newest, http2.ErrCodeNo, "")
	}
	c.mu.Unlock()
	c.flush()
}
