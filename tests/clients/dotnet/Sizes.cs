// Puts, lists and watches values over gRPC with HttpClient, on which .NET's gRPC library is built.
// tests/interop/tests/suite/real_clients/sizes.rs says how.
//
// usage: dotnet Sizes.dll URL WRITERS SIZE...

// With these, the build downloads nothing, and runs the linter.
#:property PublishAot=false
#:property UseAppHost=false
#:property NuGetAudit=false
#:property InvariantGlobalization=true
#:property TreatWarningsAsErrors=true

using System.Buffers.Binary;
using System.Net;
using System.Text;

using var client = new HttpClient { BaseAddress = new Uri(args[0]), Timeout = Timeout.InfiniteTimeSpan };
var writers = int.Parse(args[1]);
byte[] prefix = [.. Field(1, "k"u8), .. Field(2, "l"u8)];
int[] listedValues = [2, 5], watchedValues = [11, 2, 5];
var watch = await (await Begin("Watch/Watch", Field(1, prefix))).Content.ReadAsStreamAsync();
await Next(watch);

foreach (var size in args[2..])
{
    var value = Field(2, new byte[int.Parse(size)]);
    var keys = Enumerable.Range(0, writers).Select(writer => Field(1, Encoding.UTF8.GetBytes($"k{writer}")));
    await Task.WhenAll(keys.Select(key => Call("KV/Put", [.. key, .. value])));

    var listed = Sizes(await Call("KV/Range", prefix), listedValues);
    List<int> watched = [];
    while (watched.Count < writers)
    {
        watched.AddRange(Sizes(await Next(watch), watchedValues));
    }
    Console.WriteLine($"listed {string.Join(',', listed)} watched {string.Join(',', watched)}");
}

Task<HttpResponseMessage> Begin(string method, byte[] message)
{
    byte[] framed = [0, 0, 0, 0, 0, .. message];
    BinaryPrimitives.WriteInt32BigEndian(framed.AsSpan(1), message.Length);
    var request = new HttpRequestMessage(HttpMethod.Post, $"/etcdserverpb.{method}")
    {
        Version = HttpVersion.Version20,
        VersionPolicy = HttpVersionPolicy.RequestVersionExact,
        Content = new ByteArrayContent(framed) { Headers = { ContentType = new("application/grpc") } },
    };
    request.Headers.Add("te", "trailers");
    return client.SendAsync(request, HttpCompletionOption.ResponseHeadersRead);
}

async Task<byte[]> Call(string method, byte[] message)
{
    using var response = await Begin(method, message);
    var body = await response.Content.ReadAsByteArrayAsync();
    var isOk = response.TrailingHeaders.TryGetValues("grpc-status", out var status) && status.Single() == "0";
    return isOk ? body[5..] : throw new IOException($"{method}: {response}");
}

static async Task<byte[]> Next(Stream stream)
{
    var head = new byte[5];
    await stream.ReadExactlyAsync(head);
    var message = new byte[BinaryPrimitives.ReadInt32BigEndian(head.AsSpan(1))];
    await stream.ReadExactlyAsync(message);
    return message;
}

// Encodes a protobuf field of bytes.
static byte[] Field(int number, ReadOnlySpan<byte> data)
{
    using var field = new MemoryStream();
    using var writer = new BinaryWriter(field);
    writer.Write7BitEncodedInt(number << 3 | 2);
    writer.Write7BitEncodedInt(data.Length);
    writer.Write(data);
    return field.ToArray();
}

// The sizes of all protobuf fields that this path of field numbers leads to. etcd's messages have only numbers and bytes.
static List<int> Sizes(byte[] message, int[] path)
{
    List<int> sizes = [];
    using var reader = new BinaryReader(new MemoryStream(message));
    while (reader.BaseStream.Position < message.Length)
    {
        var (tag, numberOrLength) = (reader.Read7BitEncodedInt(), reader.Read7BitEncodedInt64());
        var data = (tag & 7) == 2 ? reader.ReadBytes((int)numberOrLength) : [];
        if (tag >> 3 == path[0])
        {
            sizes.AddRange(path.Length == 1 ? [data.Length] : Sizes(data, path[1..]));
        }
    }
    return sizes;
}
