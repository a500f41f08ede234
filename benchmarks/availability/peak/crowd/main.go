// Command crowd sends requests on a schedule, from clients that time out, reconnect and retry once.
//
// benchmarks/availability/peak/crowd.py drives it, and describes its input and output. It uses no client library,
// because it must cost much less than the servers.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	tickLength = 100 * time.Millisecond
	// A request that cannot start within lateMax is skipped. That keeps an overloaded generator's timeouts accurate.
	lateMax = 50 * time.Millisecond
	// After an error, a client waits for a random time of up to backoffMax.
	backoffMax      = 50 * time.Millisecond
	warmConnections = 32
)

var errTimeout = errors.New("timeout")

// settings is the program's only argument, as JSON.
type settings struct {
	Store, Workload string
	Addresses       []string
	Keys            int
	TimeoutMs       int `json:"timeout_ms"`
	PromptMs        int `json:"prompt_ms"`
	Connections     int
	Clients         int
	Certificate     string
	User, Password  string
}

// tick is what has happened since the last line of output.
type tick struct {
	Due      int            `json:"due"`
	Late     int            `json:"late"`
	Crowded  int            `json:"crowded"`
	Answered int            `json:"answered"`
	Failures map[string]int `json:"failures"`
	Prompt   map[int]int    `json:"prompt"`
}

func newTick() tick { return tick{Failures: map[string]int{}, Prompt: map[int]int{}} }

// attempt sends a request once. The same request can be sent again.
type attempt func(deadline time.Time) error

type crowd struct {
	settings
	newRequest func() attempt
	rateBits   atomic.Uint64
	ended      atomic.Bool
	due        chan int // Passes the number of a request's tick to an idle client.
	clients    int
	running    sync.WaitGroup
	lock       sync.Mutex
	current    tick
}

func main() {
	log.SetFlags(0)
	debug.SetGCPercent(-1) // On a single core, each collection delays the schedule.
	debug.SetMemoryLimit(1 << 30)
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 1) // With one thread, the schedule would wait behind all clients.
	c := crowd{current: newTick(), due: make(chan int)}
	if len(os.Args) != 2 || json.Unmarshal([]byte(os.Args[1]), &c.settings) != nil {
		log.Fatal("expected the settings as one JSON argument")
	}
	counts := newIncrements(c.Keys)
	if c.Store == "etcd" {
		c.newRequest = etcdRequests(c.settings)
	} else {
		c.newRequest = newPool(c.settings).requests(newWorkload(c.settings, counts))
	}
	go c.readRates()
	c.warmUp()
	for range c.Clients {
		c.running.Go(func() {
			for !c.ended.Load() {
				c.request(0)
			}
		})
	}
	c.followSchedule()
	close(c.due)
	c.running.Wait()
	printJSON(counts)
}

// warmUp opens the connections that an application would already have before a peak.
func (c *crowd) warmUp() {
	for range min(warmConnections, c.Connections) {
		c.running.Go(func() { c.newRequest()(time.Now().Add(10 * time.Second)) })
	}
	c.running.Wait()
}

func (c *crowd) readRates() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		rate, err := strconv.ParseFloat(lines.Text(), 64)
		if err != nil {
			log.Fatal(err)
		}
		c.rateBits.Store(math.Float64bits(rate))
	}
	c.ended.Store(true)
}

// followSchedule starts requests with the gaps of many independent users (a Poisson process), and prints the ticks.
func (c *crowd) followSchedule() {
	began := time.Now()
	for number := 0; !c.ended.Load(); number++ {
		due := began.Add(time.Duration(number) * tickLength)
		end := due.Add(tickLength)
		for rate := math.Float64frombits(c.rateBits.Load()); rate > 0; {
			if due = due.Add(time.Duration(rand.ExpFloat64() / rate * float64(time.Second))); due.After(end) {
				break
			}
			if early := time.Until(due); early > 0 {
				time.Sleep(max(early, time.Millisecond)) // Fewer wake-ups save processor time.
			}
			c.start(number, time.Since(due))
		}
		time.Sleep(time.Until(end))
		c.lock.Lock()
		closed := c.current
		c.current = newTick()
		c.lock.Unlock()
		printJSON(closed)
	}
}

func (c *crowd) start(tickNumber int, delay time.Duration) {
	c.lock.Lock()
	defer c.lock.Unlock()
	c.current.Due++
	if delay > lateMax {
		c.current.Late++
		return
	}
	select {
	case c.due <- tickNumber:
	default:
		if c.clients == c.Connections {
			c.current.Crowded++
			return
		}
		c.clients++
		c.running.Go(func() {
			c.request(tickNumber)
			for number := range c.due { // A new goroutine would have to grow its stack again.
				c.request(number)
			}
		})
	}
}

// request makes up to two attempts.
func (c *crowd) request(tickNumber int) {
	send := c.newRequest()
	for _, isFirst := range []bool{true, false} {
		began := time.Now()
		err := send(began.Add(time.Duration(c.TimeoutMs) * time.Millisecond))
		c.record(tickNumber, err, isFirst && time.Since(began).Milliseconds() < int64(c.PromptMs))
		if err == nil || c.ended.Load() {
			return
		}
		if isFirst && err != errTimeout {
			time.Sleep(rand.N(backoffMax))
		}
	}
}

func (c *crowd) record(tickNumber int, err error, isPrompt bool) {
	c.lock.Lock()
	defer c.lock.Unlock()
	if err != nil {
		c.current.Failures[err.Error()]++
		return
	}
	c.current.Answered++
	if isPrompt {
		c.current.Prompt[tickNumber]++
	}
}

func printJSON(document any) {
	if err := json.NewEncoder(os.Stdout).Encode(document); err != nil {
		log.Fatal(err)
	}
}
