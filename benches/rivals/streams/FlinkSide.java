import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.flink.api.common.eventtime.*;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.state.*;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.file.src.FileSource;
import org.apache.flink.connector.file.src.reader.TextLineInputFormat;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.memory.*;
import org.apache.flink.runtime.state.StateInitializationContext;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.core.JsonFactory;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.streaming.api.operators.*;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.types.*;

/** Flink's side. The arguments are a file and its disorder to warm up, the same to measure, and a folder. */
public class FlinkSide {
    static final JsonFactory JSON = new JsonFactory();
    static final AtomicLong START = new AtomicLong(), END = new AtomicLong();
    static final AtomicLong COUNT = new AtomicLong(), DIGEST = new AtomicLong(), CHECKPOINTS = new AtomicLong();

    public static void main(String[] args) throws Exception {
        run(args[0], Long.parseLong(args[1]), args[4]);
        List.of(START, END, COUNT, DIGEST, CHECKPOINTS).forEach(it -> it.set(0));
        run(args[2], Long.parseLong(args[3]), args[4]);
        System.out.printf("{\"count\": %s, \"digest\": %s, \"seconds\": %s, \"checkpoints\": %s}%n",
                COUNT, Long.toUnsignedString(DIGEST.get()), (END.get() - START.get()) / 1e9, CHECKPOINTS);
    }

    static StreamExecutionEnvironment environment(String interval, String folder) {
        var config = Configuration.fromMap(Map.of(
                "state.backend.type", "hashmap",
                "execution.checkpointing.interval", interval,
                "execution.checkpointing.min-pause", interval,
                "execution.checkpointing.mode", "EXACTLY_ONCE",
                "execution.checkpointing.dir", "file://" + folder + "/checkpoints",
                "pipeline.object-reuse", "true",
                "pipeline.generic-types", "false",
                "restart-strategy.type", "none"));
        for (var name : List.of("rest.address", "rest.bind-address", "jobmanager.rpc.address",
                "jobmanager.bind-host", "taskmanager.host", "taskmanager.bind-host")) {
            config.setString(name, "127.0.0.1");
        }
        return StreamExecutionEnvironment.createLocalEnvironment(2, config);
    }

    static DataStream<Payment> payments(StreamExecutionEnvironment env, String file) {
        var lines = FileSource.forRecordStreamFormat(new TextLineInputFormat(), new Path(file)).build();
        // On two cores, handing the lines to two parsers costs more than it gains.
        return env.fromSource(lines, WatermarkStrategy.noWatermarks(), "payments").setParallelism(1)
                .map(FlinkSide::parse, TypeInformation.of(Payment.class)).setParallelism(1);
    }

    static void run(String file, long disorder, String folder) throws Exception {
        var env = environment("1 s", folder);
        var type = TypeInformation.of(Payment.class);
        WatermarkStrategy<Payment> watermarks = context -> new Watermarks(disorder);
        payments(env, file)
                .assignTimestampsAndWatermarks(watermarks)
                .keyBy(payment -> payment.card).transform("card", type, new Stage(true))
                .keyBy(payment -> payment.merchant).transform("merchant", type, new Stage(false))
                .map(new Digest())
                .sinkTo(new DiscardingSink<>());
        env.execute();
    }

    static Payment parse(String line) throws IOException {
        if (START.get() == 0) START.set(System.nanoTime());
        var payment = new Payment();
        try (var json = JSON.createParser(line)) {
            json.nextToken();
            for (String field; (field = json.nextFieldName()) != null; ) {
                switch (field) {
                    case "id" -> payment.id = json.nextLongValue(0);
                    case "time" -> payment.time = json.nextLongValue(0);
                    case "card" -> payment.card = json.nextTextValue();
                    case "merchant" -> payment.merchant = json.nextTextValue();
                    case "cents" -> payment.cents = json.nextIntValue(0);
                    default -> throw new IOException("unknown field " + field);
                }
            }
        }
        return payment;
    }

    /** Watermarks every 200 ms, the default, would leave far more events to hold and sort. */
    static class Watermarks extends BoundedOutOfOrdernessWatermarks<Payment> {
        long events;

        Watermarks(long disorder) {
            super(java.time.Duration.ofMillis(disorder));
        }

        @Override public void onEvent(Payment payment, long ignored, WatermarkOutput output) {
            super.onEvent(payment, payment.time, output);
            if (++events % 1024 == 0) onPeriodicEmit(output);
        }
    }

    /** Sorts the events of all its keys in one list, which saves a timer and a state entry for each event. */
    static class Stage extends AbstractStreamOperator<Payment> implements OneInputStreamOperator<Payment, Payment> {
        final boolean isCard;
        final List<Payment> held = new ArrayList<>();
        transient ListState<Payment> stored;
        transient ValueState<Sliding> windows;

        Stage(boolean isCard) {
            this.isCard = isCard;
        }

        @Override public void initializeState(StateInitializationContext context) throws Exception {
            stored = context.getOperatorStateStore().getListState(new ListStateDescriptor<>("held", Payment.class));
            stored.get().forEach(held::add);
            windows = context.getKeyedStateStore().getState(new ValueStateDescriptor<>("hour", Sliding.class));
        }

        @Override public void snapshotState(StateSnapshotContext context) throws Exception {
            stored.update(held);
        }

        @Override public void processElement(StreamRecord<Payment> record) {
            held.add(record.getValue());
        }

        @Override public void processWatermark(org.apache.flink.streaming.api.watermark.Watermark mark) throws Exception {
            held.sort(Comparator.comparingLong(payment -> payment.time));
            var record = new StreamRecord<Payment>(null);
            int done = 0;
            while (done < held.size() && held.get(done).time <= mark.getTimestamp()) {
                output.collect(record.replace(handle(held.get(done++))));
            }
            held.subList(0, done).clear();
            super.processWatermark(mark);
        }

        Payment handle(Payment payment) throws IOException {
            setCurrentKey(isCard ? payment.card : payment.merchant);
            var window = windows.value();
            if (window == null) windows.update(window = new Sliding());
            var hour = window.add(payment.time, payment.cents);
            if (isCard) payment.ofCard = hour;
            else payment.ofMerchant = hour;
            return payment;
        }
    }

    static class Digest extends RichMapFunction<Payment, Payment> implements CheckpointListener {
        long count, digest, last, checkpoints, checkpointsBeforeLast;

        @Override public Payment map(Payment payment) {
            digest += (payment.id + 1) * (payment.ofCard.mixed() + 31 * payment.ofMerchant.mixed());
            // `close` comes only after a final checkpoint, which is not counted.
            if (count++ % 64 == 0) {
                last = System.nanoTime();
                checkpointsBeforeLast = checkpoints;
            }
            return payment;
        }

        @Override public void notifyCheckpointComplete(long id) {
            checkpoints++;
        }

        @Override public void close() {
            COUNT.addAndGet(count);
            DIGEST.addAndGet(digest);
            CHECKPOINTS.accumulateAndGet(checkpointsBeforeLast, Math::max);
            END.accumulateAndGet(last, Math::max);
        }
    }

    record LastHour(long count, double sum, double max) {
        long mixed() {
            return count + 1_009 * (long) sum + 1_000_003 * (long) max;
        }
    }

    /** Flink copies other values with Kryo. */
    public interface Copyable<T extends Copyable<T>> extends CopyableValue<T> {
        T empty();

        @Override default int getBinaryLength() { return -1; }

        @Override default T copy() {
            T copy = empty();
            copyTo(copy);
            return copy;
        }

        @Override default void copy(DataInputView in, DataOutputView out) throws IOException {
            read(in);
            write(out);
        }
    }

    public static class Payment implements Copyable<Payment> {
        long id, time;
        int cents;
        String card, merchant;
        LastHour ofCard, ofMerchant;

        @Override public Payment empty() { return new Payment(); }

        @Override public void copyTo(Payment to) {
            to.id = id; to.time = time; to.cents = cents; to.card = card; to.merchant = merchant;
            to.ofCard = ofCard; to.ofMerchant = ofMerchant;
        }

        @Override public void write(DataOutputView out) throws IOException {
            out.writeLong(id); out.writeLong(time); out.writeInt(cents);
            StringValue.writeString(merchant, out);
            StringValue.writeString(ofCard == null ? card : null, out);
            if (ofCard == null) return;
            out.writeLong(ofCard.count); out.writeDouble(ofCard.sum); out.writeDouble(ofCard.max);
        }

        @Override public void read(DataInputView in) throws IOException {
            id = in.readLong(); time = in.readLong(); cents = in.readInt();
            merchant = StringValue.readString(in);
            card = StringValue.readString(in);
            ofCard = card == null ? new LastHour(in.readLong(), in.readDouble(), in.readDouble()) : null;
        }
    }

    /** The minute, count, sum and maximum of each bucket that is not empty, and their totals. */
    public static class Sliding implements Copyable<Sliding> {
        double[] buckets = new double[16];
        int end;
        double count, sum, max;

        LastHour add(long time, double value) {
            long minute = time / 60_000;
            if (end == 0 || buckets[end - 4] != minute) open(minute);
            buckets[end - 3]++;
            buckets[end - 2] += value;
            buckets[end - 1] = Math.max(buckets[end - 1], value);
            return new LastHour((long) ++count, sum += value, max = Math.max(max, value));
        }

        void open(long minute) {
            int expired = 0;
            while (expired < end && buckets[expired] <= minute - 60) expired += 4;
            if (expired > 0) {
                System.arraycopy(buckets, expired, buckets, 0, end -= expired);
                total();
            }
            if (end == buckets.length) buckets = Arrays.copyOf(buckets, 2 * end);
            buckets[end] = minute;
            Arrays.fill(buckets, end + 1, end += 4, 0);
        }

        void total() {
            count = sum = max = 0;
            for (int at = 0; at < end; at += 4) {
                count += buckets[at + 1]; sum += buckets[at + 2]; max = Math.max(max, buckets[at + 3]);
            }
        }

        @Override public Sliding empty() { return new Sliding(); }

        @Override public void copyTo(Sliding to) {
            to.buckets = buckets.clone(); to.end = end; to.count = count; to.sum = sum; to.max = max;
        }

        /** It makes one call to the stream, and leaves out the maximum of a single number as Mobula does. */
        @Override public void write(DataOutputView out) throws IOException {
            var bytes = java.nio.ByteBuffer.allocate(4 + 6 * end).putInt(end);
            for (int at = 0; at < end; at += 4) {
                bytes.putInt((int) buckets[at]).putInt((int) buckets[at + 1]).putDouble(buckets[at + 2]);
                if (buckets[at + 1] > 1) bytes.putDouble(buckets[at + 3]);
            }
            out.write(bytes.array(), 0, bytes.position());
        }

        @Override public void read(DataInputView in) throws IOException {
            end = in.readInt();
            buckets = new double[end + 4];
            for (int at = 0; at < end; at += 4) {
                buckets[at] = in.readInt(); buckets[at + 1] = in.readInt(); buckets[at + 2] = in.readDouble();
                buckets[at + 3] = buckets[at + 1] > 1 ? in.readDouble() : buckets[at + 2];
            }
            total();
        }
    }
}
