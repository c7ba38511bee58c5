import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.jna.Library;
import com.sun.jna.Native;
import com.sun.jna.Pointer;
import com.sun.jna.Structure;
import com.sun.jna.ptr.LongByReference;
import com.sun.jna.ptr.PointerByReference;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A replicated counter. `Counter ID` runs a server, and `Counter add N` is a client. A configuration file before these
 * arguments takes the place of MEMBERS.
 */
public class Counter {
    /** The addresses of servers 1, 2 and 3. */
    static final String[] MEMBERS = {"127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"};

    /** The part of oarlock.h that this program uses. On 64-bit Linux, a size_t is a long. */
    public interface Oarlock extends Library {
        int OK = 0, ERR_STATE_MACHINE = 400, SERVER_PULL = 1, ENTRY_BYTES = 48;
        int APPLY = 1, QUERY = 2, SNAPSHOT_PREPARE = 4, SNAPSHOT_WRITE = 8, SNAPSHOT_RELEASE = 16, RESTORE = 32;
        int CLOSED = 0x80000000;
        long FOREVER = -1, SECOND = 1_000_000_000;

        int oar_check_abi(int major, int minor);
        String oar_last_error();
        void oar_free(Pointer memory);
        int oar_server_open_node(NodeOptions node, ServerOptions options, PointerByReference server);
        int oar_server_run(Pointer server, Member[] members, long count, int flags);
        int oar_config_load_file(String path, PointerByReference config);
        int oar_server_open(Pointer config, long id, ServerOptions options, PointerByReference server);
        int oar_server_start(Pointer server);
        int oar_server_wait_stopped(Pointer server, long timeout);
        int oar_work_next(Pointer server, int kinds, long timeout, Work work);
        int oar_work_done(Pointer server, long id, int status, byte[] data, long length);
        int oar_writer_write(Pointer writer, byte[] bytes, long length);
        int oar_reader_read(Pointer reader, byte[] buffer, long length, LongByReference got);
        int oar_client_open(Pointer config, ClientOptions options, PointerByReference client);
        int oar_client_propose(Pointer client, Pointer options, byte[] command, long length, long timeout,
                               PointerByReference result, LongByReference resultLength);
    }

    // A struct may leave out the fields of later versions, because structSize tells the library where it ends.

    @Structure.FieldOrder({"structSize", "flags", "machine", "machineUserData", "pullFlags", "reserved", "log", "logUserData",
                           "logDestroy", "logLevels", "program", "resultBytesMax", "application", "applicationVersion"})
    public static class ServerOptions extends Structure {
        public int structSize, flags, pullFlags, reserved;
        public Pointer machine, machineUserData, log, logUserData, logDestroy;
        public long program, resultBytesMax;
        public String logLevels, application, applicationVersion;
    }

    @Structure.FieldOrder({"structSize", "kind", "id", "group", "entries", "entryCount", "data", "dataLength", "snapshot",
                           "writer", "reader", "index", "time"})
    public static class Work extends Structure {
        public int structSize, kind;
        public long id, group, entryCount, dataLength, snapshot, index, time;
        public Pointer entries, data, writer, reader;
    }

    @Structure.FieldOrder({"structSize", "flags", "id", "cluster", "dataDir", "address", "listen", "clientAddress",
                           "tlsCertificate", "tlsKey", "tlsAuthorities", "settings", "settingCount"})
    public static class NodeOptions extends Structure {
        public int structSize, flags;
        public long id, settingCount;
        public String cluster, dataDir, address, listen, clientAddress, tlsCertificate, tlsKey, tlsAuthorities;
        public Pointer settings;
    }

    @Structure.FieldOrder({"structSize", "roles", "id", "store", "address"})
    public static class Member extends Structure {
        public int structSize, roles;
        public long id;
        public byte[] store = new byte[16];
        public String address;
    }

    @Structure.FieldOrder({"structSize", "flags", "servers", "group", "outstandingMax", "reserved", "outstandingBytesMax",
                           "responseBytesMax", "dialTimeout", "silenceMax", "backoffMin", "backoffMax", "closeTimeout"})
    public static class ClientOptions extends Structure {
        public int structSize, flags, outstandingMax, reserved;
        public long group, outstandingBytesMax, responseBytesMax, dialTimeout, silenceMax, backoffMin, backoffMax, closeTimeout;
        public String servers;
    }

    static final Oarlock OAR = Native.load("oarlock", Oarlock.class);

    private long value; // Only the thread that executes commands uses it.
    private final Map<Long, Long> captured = new ConcurrentHashMap<>();

    static void check(int status) {
        if (status != Oarlock.OK) throw new IllegalStateException(OAR.oar_last_error());
    }

    static byte[] encode(long number) {
        return ByteBuffer.allocate(Long.BYTES).putLong(number).array();
    }

    static long decode(byte[] bytes) {
        return ByteBuffer.wrap(bytes).getLong();
    }

    /** Returns the lengths of all results, followed by the results. */
    byte[] apply(Pointer entries, int count) {
        ByteBuffer results = ByteBuffer.allocate(count * (Integer.BYTES + Long.BYTES)).order(ByteOrder.nativeOrder());
        for (int i = 0; i < count; i++) results.putInt(Long.BYTES);
        for (int i = 0; i < count; i++) {
            Pointer entry = entries.share((long) i * Oarlock.ENTRY_BYTES);
            Pointer command = entry.getPointer(24);
            long length = entry.getLong(32);
            if (length == Long.BYTES) value += decode(command.getByteArray(0, Long.BYTES)); // Any other command counts as 0.
            results.put(encode(value));
        }
        return results.array();
    }

    void restore(Pointer reader) {
        byte[] bytes = new byte[Long.BYTES];
        LongByReference got = new LongByReference();
        check(OAR.oar_reader_read(reader, bytes, bytes.length, got));
        if (got.getValue() < bytes.length) throw new IllegalStateException("the snapshot ends too early");
        value = decode(bytes);
    }

    byte[] perform(Work work) {
        switch (work.kind) {
            case Oarlock.APPLY -> { return apply(work.entries, (int) work.entryCount); }
            case Oarlock.QUERY -> { return encode(value); }
            case Oarlock.SNAPSHOT_PREPARE -> captured.put(work.id, value);
            case Oarlock.SNAPSHOT_WRITE -> check(OAR.oar_writer_write(work.writer, encode(captured.get(work.snapshot)), Long.BYTES));
            case Oarlock.SNAPSHOT_RELEASE -> captured.remove(work.snapshot);
            case Oarlock.RESTORE -> restore(work.reader);
            default -> throw new IllegalStateException("unexpected work " + work.kind);
        }
        return new byte[0];
    }

    void work(Pointer server, int kinds) {
        Work work = new Work();
        work.structSize = work.size();
        while (true) {
            check(OAR.oar_work_next(server, kinds, Oarlock.FOREVER, work));
            if (work.kind == Oarlock.CLOSED) return;
            int status = Oarlock.OK;
            byte[] output;
            try {
                output = perform(work);
            } catch (RuntimeException e) {
                status = Oarlock.ERR_STATE_MACHINE;
                output = e.toString().getBytes(UTF_8);
            }
            check(OAR.oar_work_done(server, work.id, status, output, output.length));
        }
    }

    static NodeOptions node(long id) {
        NodeOptions node = new NodeOptions();
        node.structSize = node.size();
        node.id = id;
        node.cluster = "counters";
        node.dataDir = "data/" + id;
        return node;
    }

    static Member[] members() {
        Member[] members = (Member[]) new Member().toArray(MEMBERS.length); // C needs them in one block of memory.
        for (int i = 0; i < members.length; i++) {
            members[i].structSize = members[i].size();
            members[i].id = i + 1;
            members[i].address = MEMBERS[i];
        }
        return members;
    }

    void serve(Pointer config, long id) {
        ServerOptions options = new ServerOptions();
        options.structSize = options.size();
        options.flags = Oarlock.SERVER_PULL;
        options.application = "counter";
        PointerByReference opened = new PointerByReference();
        if (config == null) check(OAR.oar_server_open_node(node(id), options, opened));
        else check(OAR.oar_server_open(config, id, options, opened));
        Pointer server = opened.getValue();
        new Thread(() -> work(server, Oarlock.APPLY | Oarlock.QUERY | Oarlock.SNAPSHOT_PREPARE | Oarlock.RESTORE)).start();
        new Thread(() -> work(server, Oarlock.SNAPSHOT_WRITE | Oarlock.SNAPSHOT_RELEASE)).start();
        if (config == null) check(OAR.oar_server_run(server, members(), MEMBERS.length, 0));
        else check(OAR.oar_server_start(server));
        check(OAR.oar_server_wait_stopped(server, Oarlock.FOREVER));
    }

    static long add(Pointer config, long amount) {
        PointerByReference client = new PointerByReference(), result = new PointerByReference();
        LongByReference length = new LongByReference();
        ClientOptions options = new ClientOptions();
        options.structSize = options.size();
        if (config == null) options.servers = String.join(",", MEMBERS);
        check(OAR.oar_client_open(config, options, client));
        check(OAR.oar_client_propose(client.getValue(), null, encode(amount), Long.BYTES, 10 * Oarlock.SECOND, result, length));
        long sum = decode(result.getValue().getByteArray(0, (int) length.getValue()));
        OAR.oar_free(result.getValue());
        return sum;
    }

    public static void main(String[] arguments) {
        // Without this, the process would stay alive after one of its threads has failed.
        Thread.setDefaultUncaughtExceptionHandler((thread, e) -> {
            e.printStackTrace();
            System.exit(1);
        });
        if (arguments.length == 0) throw new IllegalArgumentException("usage: Counter [FILE] ID | Counter [FILE] add N");
        check(OAR.oar_check_abi(1, 6));
        boolean adds = arguments.length == 3 || arguments[0].equals("add");
        PointerByReference config = new PointerByReference();
        if (arguments.length > (adds ? 2 : 1)) check(OAR.oar_config_load_file(arguments[0], config));
        long number = Long.parseLong(arguments[arguments.length - 1]);
        if (adds) System.out.println(add(config.getValue(), number));
        else new Counter().serve(config.getValue(), number);
    }
}
