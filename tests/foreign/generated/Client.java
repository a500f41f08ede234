// Uses a client that OpenAPI Generator has generated. The arguments are its library and the node's URL.
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

ValuesApi values;
final String key = "a/b c";
String bucket;

KeyDocument read() throws ApiException {
  return values.getSiblings(bucket, key, null, null, null);
}

void write(KeyDocument read, ValueDocument value, Long ttl) throws ApiException {
  values.putSiblings(bucket, key, read.siblings(List.of(value)), ttl, null, null, null, null, null, null, null, null);
}

void main(String[] arguments) throws Exception {
  bucket = arguments[0];
  var client = new ApiClient();
  var setUrl = arguments[0].equals("native") ? "updateBaseUri" : "setBasePath";
  ApiClient.class.getMethod(setUrl, String.class).invoke(client, arguments[1]);
  values = new ValuesApi(client);
  var absent = read();
  write(absent, new ValueDocument().json(List.of("milk")), 600L);
  write(absent, new ValueDocument().json(List.of("eggs")), 600L);
  var both = read();
  var cart = both.getSiblings().stream().flatMap(one -> ((List<?>) one.getJson()).stream()).sorted().toList();
  write(both, new ValueDocument().json(cart), null);
  assert read().getSiblings().getFirst().getJson().equals(List.of("eggs", "milk"));
  byte[] bytes = {-1, 0};
  write(new KeyDocument().context(read().getContext()), new ValueDocument().base64(bytes), null);
  assert Arrays.equals(read().getSiblings().getFirst().getBase64(), bytes);
  assert read().getExpires().equals(both.getExpires());
  values.deleteValue(bucket, key, null, null, null, read().getContext(), null, null, null, null, null);
  assert read().getSiblings().isEmpty();

  values.putValue(bucket, key, null, null, null, null, null, null, null, null, null, null, null, Map.of("a", 1));
  var stored = values.getValue(bucket, key, null, null, null, null, null, null, null, null);
  assert Files.readString(stored.toPath()).equals("{\"a\":1}");
  assert values.addToValue(bucket, "count", 5.0, null, null, null, null, null, null).equals("5");

  var cluster = new ClusterApi(client);
  assert cluster.listKeys(bucket, "count", null, null, null, null).getKeys().getFirst().getString().equals("count");
  assert cluster.getCluster().getMembers().size() == 3;
  assert cluster.getWhere(bucket, key) != null && cluster.getRing() != null && cluster.getHistory(null) != null;
  var buckets = new BucketsApi(client);
  buckets.putBucket(bucket, new BucketChanges().ttl(60L));
  assert buckets.putBucket(bucket, new BucketChanges().strict(true)).getProperties().getTtl() == 60;
  System.exit(0); // The HTTP library's threads would keep the program running.
}
