// A KIP-848 group member that only sends ConsumerGroupHeartbeat, on its own connection. Like a real
// consumer, it keeps the coordinator's interval, omits unchanged fields, and acknowledges a new
// assignment immediately.

import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.ConsumerGroupHeartbeatRequestData;
import org.apache.kafka.common.message.ConsumerGroupHeartbeatResponseData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;
import org.apache.kafka.common.requests.ResponseHeader;

final class GroupMember {
    private static final short VERSION = 1;
    private static final RequestHeader HEADER = new RequestHeader(ApiKeys.CONSUMER_GROUP_HEARTBEAT, VERSION, "load", 0);

    private final String id = Uuid.randomUuid().toString();
    private final Socket socket;
    volatile int epoch;
    volatile Set<Integer> partitions = Set.of();
    /** How many partitions the coordinator has taken from this member. */
    volatile int revoked;

    GroupMember(Node coordinator) throws IOException {
        socket = new Socket(coordinator.host(), coordinator.port());
        socket.setTcpNoDelay(true);
        socket.setSoTimeout((int) CoordinatorLoad.TIMEOUT.toMillis());
    }

    /** Joins or sends a heartbeat. Returns the milliseconds until the next one, or -1 after `leave`. */
    synchronized int heartbeat() throws IOException {
        if (epoch < 0) {
            return -1;
        }
        var request = new ConsumerGroupHeartbeatRequestData();
        if (epoch == 0) {
            request.setRebalanceTimeoutMs(300_000).setSubscribedTopicNames(List.of(GroupLoad.TOPIC))
                    .setTopicPartitions(List.of());
        }
        while (true) {
            var response = send(request);
            epoch = response.memberEpoch();
            var topics = response.assignment() == null ? null : response.assignment().topicPartitions();
            var assigned = topics == null ? partitions
                    : topics.stream().flatMap(topic -> topic.partitions().stream()).collect(Collectors.toSet());
            if (assigned.equals(partitions)) {
                return response.heartbeatIntervalMs();
            }
            revoked += (int) partitions.stream().filter(partition -> !assigned.contains(partition)).count();
            partitions = assigned;
            request = new ConsumerGroupHeartbeatRequestData().setTopicPartitions(topics.stream()
                    .map(topic -> new ConsumerGroupHeartbeatRequestData.TopicPartitions()
                            .setTopicId(topic.topicId()).setPartitions(topic.partitions())).toList());
        }
    }

    synchronized void leave() throws IOException {
        epoch = -1;
        send(new ConsumerGroupHeartbeatRequestData());
        socket.close();
    }

    private ConsumerGroupHeartbeatResponseData send(ConsumerGroupHeartbeatRequestData request) throws IOException {
        request.setGroupId(GroupLoad.GROUP).setMemberId(id).setMemberEpoch(epoch);
        var body = RequestUtils.serialize(HEADER.data(), HEADER.headerVersion(), request, VERSION);
        socket.getOutputStream().write(ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body).array());
        var input = new DataInputStream(socket.getInputStream());
        var frame = ByteBuffer.wrap(input.readNBytes(input.readInt()));
        ResponseHeader.parse(frame, HEADER.apiKey().responseHeaderVersion(VERSION));
        var response = new ConsumerGroupHeartbeatResponseData(new ByteBufferAccessor(frame), VERSION);
        if (response.errorCode() != 0) {
            throw new IOException("the heartbeat of member " + id + " failed with "
                    + Errors.forCode(response.errorCode()) + ": " + response.errorMessage());
        }
        return response;
    }
}
