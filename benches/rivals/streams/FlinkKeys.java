import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.AggregateFunction;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple3;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.core.fs.Path;
import org.apache.flink.streaming.api.functions.sink.filesystem.bucketassigners.BasePathBucketAssigner;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;
import org.apache.flink.streaming.api.functions.windowing.WindowFunction;
import org.apache.flink.streaming.api.windowing.assigners.TumblingEventTimeWindows;
import org.apache.flink.streaming.api.windowing.windows.TimeWindow;
import org.apache.flink.util.Collector;

/** Flink's side of `stream_keys`. The arguments are a file of payments and a folder for the results. */
public class FlinkKeys {
    public static void main(String[] args) throws Exception {
        // Only the checkpoint at the end is taken, which publishes the files.
        var env = FlinkSide.environment("1 h", System.getProperty("java.io.tmpdir"));
        var files = FileSink.forRowFormat(new Path(args[1]), new SimpleStringEncoder<String>())
                .withBucketAssigner(new BasePathBucketAssigner<>())
                .withRollingPolicy(OnCheckpointRollingPolicy.build());
        FlinkSide.payments(env, args[0])
                .map(it -> Tuple3.of(it.time, it.card, it.cents)).setParallelism(1)
                .returns(Types.TUPLE(Types.LONG, Types.STRING, Types.INT))
                .assignTimestampsAndWatermarks(WatermarkStrategy.<Tuple3<Long, String, Integer>>forMonotonousTimestamps()
                        .withTimestampAssigner((payment, ignored) -> payment.f0))
                .keyBy(payment -> payment.f1)
                .window(TumblingEventTimeWindows.of(Duration.ofDays(1)))
                .aggregate(new Totals(), new Row())
                .sinkTo(files.build());
        env.execute();
        System.out.println((System.nanoTime() - FlinkSide.START.get()) / 1e9);
    }

    /** A count, a sum and a maximum. */
    static class Totals implements AggregateFunction<Tuple3<Long, String, Integer>, long[], long[]> {
        @Override public long[] createAccumulator() { return new long[3]; }

        @Override public long[] add(Tuple3<Long, String, Integer> payment, long[] day) {
            day[0]++;
            day[1] += payment.f2;
            day[2] = Math.max(day[2], payment.f2);
            return day;
        }

        @Override public long[] getResult(long[] day) { return day; }

        @Override public long[] merge(long[] a, long[] b) {
            return new long[] {a[0] + b[0], a[1] + b[1], Math.max(a[2], b[2])};
        }
    }

    static class Row implements WindowFunction<long[], String, String, TimeWindow> {
        @Override public void apply(String card, TimeWindow window, Iterable<long[]> days, Collector<String> out) {
            var day = days.iterator().next();
            out.collect("{\"card\":\"" + card + "\",\"window_start\":" + window.getStart() + ",\"window_end\":"
                    + window.getEnd() + ",\"n\":" + day[0] + ",\"total\":" + day[1] + ",\"most\":" + day[2] + "}");
        }
    }
}
