<?xml version="1.0" encoding="UTF-8"?>
<configuration>
  <appender name="console" class="ch.qos.logback.core.ConsoleAppender">
    <encoder>
      <pattern>%d{HH:mm:ss.SSS} %level %logger{0}: %msg%n</pattern>
    </encoder>
  </appender>

  <!-- On a machine with only a loopback address, this class warns each time Dubbo looks for another. -->
  <logger name="org.apache.dubbo.common.utils.NetUtils" level="ERROR"/>

  <root level="${LOG_LEVEL:-WARN}">
    <appender-ref ref="console"/>
  </root>
</configuration>
