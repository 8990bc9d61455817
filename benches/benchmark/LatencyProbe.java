// An interceptor that adds latencies in microseconds to Kafka's performance tools. On their own, they report
// whole milliseconds, and no end-to-end latency at a fixed rate.
//
// The producer stamps each record with System.nanoTime(), which all processes on a Linux machine share. Ten times
// a second, each side prints "latency" and the ages of the records that were acknowledged or consumed since.

import java.nio.ByteBuffer;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerInterceptor;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerInterceptor;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.header.Headers;

public final class LatencyProbe implements ProducerInterceptor<byte[], byte[]>, ConsumerInterceptor<byte[], byte[]> {
    private static final String HEADER = "t";
    private static final long PRINT_INTERVAL_NS = 100_000_000;

    private final StringBuilder pending = new StringBuilder();
    private long printedNs = System.nanoTime();

    @Override
    public ProducerRecord<byte[], byte[]> onSend(ProducerRecord<byte[], byte[]> record) {
        record.headers().add(HEADER, ByteBuffer.allocate(Long.BYTES).putLong(System.nanoTime()).array());
        return record;
    }

    @Override
    public void onAcknowledgement(RecordMetadata metadata, Exception error, Headers headers) {
        if (error == null) {
            add(headers, System.nanoTime());
        }
    }

    @Override
    public ConsumerRecords<byte[], byte[]> onConsume(ConsumerRecords<byte[], byte[]> records) {
        long nowNs = System.nanoTime();
        records.forEach(record -> add(record.headers(), nowNs));
        return records;
    }

    private synchronized void add(Headers headers, long nowNs) {
        pending.append(' ').append((nowNs - ByteBuffer.wrap(headers.lastHeader(HEADER).value()).getLong()) / 1000);
        if (nowNs - printedNs >= PRINT_INTERVAL_NS) {
            System.out.println("latency" + pending);
            pending.setLength(0);
            printedNs = nowNs;
        }
    }

    @Override
    public void onCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {}

    @Override
    public void configure(Map<String, ?> settings) {}

    @Override
    public void close() {}
}
