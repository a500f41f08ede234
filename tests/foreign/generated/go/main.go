// Uses the client that oapi-codegen has generated in api/. The argument is the node's URL.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"slices"
	"strings"

	"generated/api"
)

const bucket = "go"

func must[T any](value T, err error) T {
	check(err == nil, err)
	return value
}

func check(holds bool, what any) {
	if !holds {
		log.Panic(what)
	}
}

func main() {
	client, ctx := must(api.NewClientWithResponses(os.Args[1])), context.Background()
	read := func() api.KeyDocument {
		return *must(client.GetSiblingsWithResponse(ctx, bucket, "a/b c", nil)).JSON200
	}
	write := func(key api.KeyDocument, value string, params *api.PutSiblingsParams) {
		key.Siblings = []api.ValueDocument{{Json: json.RawMessage(value)}}
		reply := must(client.PutSiblingsWithResponse(ctx, bucket, "a/b c", params, key))
		check(reply.StatusCode() == 204, string(reply.Body))
	}

	absent := read()
	write(absent, `["milk"]`, &api.PutSiblingsParams{Ttl: new(int64(600))})
	write(absent, `["eggs"]`, &api.PutSiblingsParams{Ttl: new(int64(600))})
	both, cart := read(), []string{}
	for _, sibling := range both.Siblings {
		var articles []string
		check(json.Unmarshal(sibling.Json, &articles) == nil, "a sibling is a cart")
		cart = append(cart, articles...)
	}
	slices.Sort(cart)
	write(both, string(must(json.Marshal(cart))), nil)
	check(string(read().Siblings[0].Json) == `["eggs","milk"]`, "the siblings are merged")
	for _, value := range []string{"null", "12345678901234567890123"} {
		write(api.KeyDocument{Context: read().Context}, value, nil)
		check(string(read().Siblings[0].Json) == value, value)
	}
	check(read().Expires.Equal(*both.Expires), "the expiry stays")
	must(client.DeleteValueWithResponse(ctx, bucket, "a/b c", &api.DeleteValueParams{QuorateContext: read().Context}))
	check(len(read().Siblings) == 0, "the key is deleted")

	must(client.PutValueWithBodyWithResponse(ctx, bucket, "raw", nil, "image/png", strings.NewReader("\xff\x00")))
	check(string(must(client.GetValueWithResponse(ctx, bucket, "raw", nil)).Body) == "\xff\x00", "bytes come back")
	check(string(must(client.AddToValueWithResponse(ctx, bucket, "count", nil, 5)).Body) == "5", "an increment counts")

	must(client.PutBucketWithResponse(ctx, bucket, api.BucketChanges{Ttl: new(int64(60))}))
	changed := must(client.PutBucketWithResponse(ctx, bucket, api.BucketChanges{Strict: new(true)}))
	check(*changed.JSON200.Properties.Ttl == 60, "a change resets no other property")
	check(len(must(client.GetClusterWithResponse(ctx)).JSON200.Members) == 3, "the cluster's report is decoded")
}
