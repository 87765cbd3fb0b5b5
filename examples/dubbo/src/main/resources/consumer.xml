<?xml version="1.0" encoding="UTF-8"?>
<beans xmlns="http://www.springframework.org/schema/beans"
       xmlns:dubbo="http://dubbo.apache.org/schema/dubbo"
       xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
       xsi:schemaLocation="
         http://www.springframework.org/schema/beans http://www.springframework.org/schema/beans/spring-beans.xsd
         http://dubbo.apache.org/schema/dubbo http://dubbo.apache.org/schema/dubbo/dubbo.xsd">

  <bean class="org.springframework.context.support.PropertySourcesPlaceholderConfigurer"/>

  <dubbo:application name="greeter-consumer" qos-enable="false"/>
  <dubbo:registry address="${REGISTRY}"
      username="${dubbo.registry.username:}" password="${dubbo.registry.password:}"/>

  <!-- With check="false", the consumer starts even if no provider has registered yet. -->
  <dubbo:reference id="providers" interface="com.example.greeter.Greeter" check="false"/>

  <bean class="com.example.greeter.consumer.CallServer">
    <constructor-arg ref="providers"/>
    <constructor-arg value="${PORT:8080}"/>
  </bean>
</beans>
