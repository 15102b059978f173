%% Erlang's side between two virtual machines, over its own distribution:
%%   erl ... -s wire prepare_tls                      writes the options and certificates for TLS
%%   erl ... -s wire serve                            prints one line when it can be called
%%   erl ... -s wire main -extra BENCH CALLS CASTS CALLS_EACH BULK SUBSCRIBERS PUBLISHED REFS...
%% The second prints the samples of the bench as one JSON array.
-module(wire).
-export([prepare_tls/0, serve/0, main/0, echo/1, subscribe/2]).

-define(CALL_BYTES, 64).
-define(BULK_BYTES, 1048576).
-define(CALLERS, 64).

%% The cipher is the one that Mobula uses, and both sides show a certificate.
prepare_tls() ->
    Key = [{key, {namedCurve, secp256r1}}, {digest, sha256}],
    Name = {'Extension', {2, 5, 29, 17}, false, [{dNSName, "127.0.0.1"}, {iPAddress, [127, 0, 0, 1]}]},
    Chain = #{root => Key, intermediates => [], peer => [{extensions, [Name]} | Key]},
    #{server_config := Server, client_config := Client} =
        public_key:pkix_test_data(#{server_chain => Chain, client_chain => Chain}),
    Cipher = ssl:str_to_suite("TLS_AES_256_GCM_SHA384"),
    Both = [{verify, verify_peer}, {versions, ['tlsv1.3']}, {ciphers, [Cipher]}],
    Options = [{server, [{fail_if_no_peer_cert, true} | Both ++ Server]}, {client, Both ++ Client}],
    ok = file:write_file("tls.conf", io_lib:format("~p.~n", [Options])),
    halt().

serve() ->
    register(echo, start_echo()),
    io:format("~s~n", [node()]),
    io:get_line(""),
    halt().

main() ->
    [Bench | Numbers] = init:get_plain_arguments(),
    [Calls, Casts, Each, Bulk, Subscribers, Published | Refs] = [list_to_integer(N) || N <- Numbers],
    timer:apply_after(600000, erlang, halt, [124]),
    Echo = connect(),
    Samples = case Bench of
        "remote_call_round_trip" -> round_trip(Echo, Calls);
        "remote_call_round_trip_unpinned" -> round_trip(Echo, Calls);
        "remote_cast_1_to_1" ->
            T = casts(Echo, 64, Casts),
            [{Casts * 1.0e9 / T, "msg/s", none}];
        "remote_call_64" -> concurrent(Echo, Each);
        "remote_bulk_1MiB" -> bulk(Echo, Bulk);
        "bulk_lane" -> bulk(Echo, Bulk);
        "call_beside_bulk_p99" -> beside_bulk(Echo, Calls, Bulk);
        "call_beside_messages_p99" -> beside_bulk(Echo, Calls, Bulk);
        "remote_refs" -> lists:append([refs(Echo, Calls, N) || N <- Refs]);
        "topic_fan_out" -> fan_out(Echo, Subscribers, Published);
        "nodes_in_process" -> []
    end,
    io:format("[~s]~n", [lists:join(",", [json(S) || S <- Samples])]),
    halt().

connect() ->
    true = net_kernel:connect_node('server@127.0.0.1'),
    rpc:call('server@127.0.0.1', erlang, whereis, [echo]).

start_echo() -> spawn_opt(?MODULE, echo, [0], [{message_queue_data, off_heap}]).

echo(Casts) ->
    receive
        {cast, _} -> echo(Casts + 1);
        {call, From, Ref, Bytes} -> From ! {Ref, Bytes}, echo(Casts);
        {count, From, Ref} -> From ! {Ref, Casts}, echo(0);
        {spawn, From, Ref, N} ->
            From ! {Ref, [start_echo() || _ <- lists:seq(1, N)]},
            echo(Casts)
    end.

round_trip(Echo, Calls) ->
    calls(Echo, Calls div 10),
    {T, _} = time(fun() -> calls(Echo, Calls) end),
    [{T / Calls / 1000, "us", none}].

concurrent(Echo, Each) ->
    together(Echo, 1),
    {T, _} = time(fun() -> together(Echo, Each) end),
    [{?CALLERS * Each * 1.0e9 / T, "call/s", none}].

together(Echo, Each) ->
    Callers = [spawn_monitor(fun() -> calls(Echo, Each) end) || _ <- lists:seq(1, ?CALLERS)],
    [receive {'DOWN', M, _, _, normal} -> ok end || {_, M} <- Callers].

bulk(Echo, Messages) ->
    T = casts(Echo, ?BULK_BYTES, Messages),
    [{Messages * ?BULK_BYTES / T, "GB/s", none}].

casts(Echo, Bytes, Messages) ->
    [Sink] = more(Echo, 1),
    cast(Sink, Bytes, Messages div 10),
    {T, _} = time(fun() -> cast(Sink, Bytes, Messages) end),
    T.

cast(Sink, Bytes, Messages) ->
    send(Sink, binary:copy(<<7>>, Bytes), Messages),
    Messages = ask(Sink, count).

send(_, _, 0) -> ok;
send(Sink, Bytes, N) -> Sink ! {cast, Bytes}, send(Sink, Bytes, N - 1).

beside_bulk(Echo, Calls, Messages) ->
    [Sink] = more(Echo, 1),
    cast(Sink, ?BULK_BYTES, Messages div 10 + 1),
    Alone = [timed(Echo) || _ <- lists:seq(1, Calls)],
    {_, M} = spawn_monitor(fun() -> cast(Sink, ?BULK_BYTES, Messages) end),
    Beside = until(M, Echo, []),
    [{percentile_99(Beside), "us", {alone, percentile_99(Alone)}}].

until(M, Echo, Times) ->
    receive
        {'DOWN', M, _, _, normal} -> Times
    after 0 ->
        until(M, Echo, [timed(Echo) | Times])
    end.

refs(Echo, Calls, N) ->
    Before = resident(),
    Pids = more(Echo, N),
    Times = [timed(Pid) || _ <- lists:seq(1, max(Calls div 10 div N, 2)), Pid <- Pids],
    Bytes = max(resident() - Before, 0) / N,
    Median = lists:nth((length(Times) + 1) div 2, lists:sort(Times)),
    [{Median, "us", {refs, N}}, {Bytes, "B", {refs, N}}].

%% A node that does not listen is hidden from pg, so it fetches the members once.
fan_out(Echo, Subscribers, Published) ->
    Members = rpc:call(node(Echo), ?MODULE, subscribe, [Echo, Subscribers]),
    publish(Echo, Members, Published div 10),
    {T, _} = time(fun() -> publish(Echo, Members, Published) end),
    [{Subscribers * Published * 1.0e9 / T, "msg/s", none}].

subscribe(Echo, N) ->
    {ok, _} = pg:start(pg),
    ok = pg:join(news, [spawn(fun() -> subscriber(Echo, 1) end) || _ <- lists:seq(1, N)]),
    pg:get_members(news).

%% The last message of a round has the number of messages in it.
subscriber(Echo, Count) ->
    receive
        {Count, Bytes} -> Echo ! {cast, Bytes}, subscriber(Echo, 1);
        {_, _} -> subscriber(Echo, Count + 1)
    end.

publish(Echo, Members, Messages) ->
    Bytes = binary:copy(<<7>>, 64),
    All = fun(Last) -> lists:foreach(fun(Pid) -> Pid ! {Last, Bytes} end, Members) end,
    [All(none) || _ <- lists:seq(2, Messages)],
    All(Messages),
    collect(Echo, length(Members)).

collect(_, 0) -> ok;
collect(Echo, Left) -> timer:sleep(1), collect(Echo, Left - ask(Echo, count)).

%% More of its kind there.
more(Echo, N) ->
    Ref = make_ref(),
    Echo ! {spawn, self(), Ref, N},
    receive {Ref, Pids} -> Pids end.

calls(_, 0) -> ok;
calls(Echo, N) -> call(Echo), calls(Echo, N - 1).

call(Echo) ->
    Ref = make_ref(),
    Bytes = <<7:(?CALL_BYTES * 8)>>,
    Echo ! {call, self(), Ref, Bytes},
    receive {Ref, Echoed} -> Bytes = Echoed end.

ask(Echo, What) ->
    Ref = make_ref(),
    Echo ! {What, self(), Ref},
    receive {Ref, Answer} -> Answer end.

timed(Echo) ->
    {T, _} = time(fun() -> call(Echo) end),
    T / 1000.

percentile_99(Times) ->
    lists:nth(min(length(Times) * 99 div 100 + 1, length(Times)), lists:sort(Times)).

time(F) ->
    T0 = erlang:monotonic_time(nanosecond),
    R = F(),
    {erlang:monotonic_time(nanosecond) - T0, R}.

resident() ->
    {ok, Text} = file:read_file("/proc/self/status"),
    {match, [Kilobytes]} = re:run(Text, "VmRSS:\\s+(\\d+)", [{capture, all_but_first, list}]),
    list_to_integer(Kilobytes) * 1024.

json({Value, Unit, none}) ->
    io_lib:format("{\"value\":~.3f,\"unit\":\"~s\"}", [Value * 1.0, Unit]);
json({Value, Unit, {Key, More}}) ->
    io_lib:format("{\"value\":~.3f,\"unit\":\"~s\",\"~s\":~w}", [Value * 1.0, Unit, Key, More]).
