// rueidis with its client-side cache, which is on by default. The arguments are the nodes' ports.
package main

import (
	"context"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/redis/rueidis"
)

var background = context.Background()

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// awaitCached reads until the client's cache holds the value. A missed invalidation would keep the old one for an hour.
func awaitCached(client rueidis.Client, key, wanted string) {
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		reply := client.DoCache(background, client.B().Get().Key(key).Cache(), time.Hour)
		value, err := reply.ToString()
		if !rueidis.IsRedisNil(err) {
			must(err)
		}
		if value == wanted && reply.IsCacheHit() {
			return
		}
	}
	log.Fatalf("the cache never had %q for %s", wanted, key)
}

func main() {
	var clients []rueidis.Client
	for _, port := range os.Args[1:] {
		client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{"127.0.0.1:" + port}})
		must(err)
		clients = append(clients, client)
	}
	for number, writer := range clients {
		value := strconv.Itoa(number)
		must(writer.Do(background, writer.B().Set().Key("prices:tea").Value(value).Build()).Error())
		for _, reader := range clients {
			awaitCached(reader, "prices:tea", value)
		}
	}
	values, err := rueidis.MGetCache(clients[1], background, time.Hour, []string{"prices:tea", "prices:milk"})
	must(err)
	if len(values) != 2 {
		log.Fatalf("MGetCache returned %v", values)
	}
	writer := clients[0]
	must(writer.Do(background, writer.B().Set().Key("prices:milk").Value("1").Build()).Error())
	awaitCached(clients[1], "prices:milk", "1")
	must(writer.Do(background, writer.B().Pexpire().Key("prices:tea").Milliseconds(300).Build()).Error())
	awaitCached(clients[2], "prices:tea", "")
}
